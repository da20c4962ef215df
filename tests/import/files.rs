//! Files as people save them, and files that cannot be understood.

use vipd_formats::config;
use vipd_formats::wire::peer::Keyring;

use super::{Imported, PAIR, instance};

#[test]
fn the_way_a_file_is_saved_does_not_change_the_result() {
    let text = instance("advert_int 2");
    let expected = Imported::pair(&text).file("vipd.toml");
    for file in [
        [b"\xef\xbb\xbf", text.as_bytes()].concat(),
        [b"! \xb8\xdf\xbf\xc9 \xe2\x80\x9c\n", text.as_bytes()].concat(),
        text.replace('\n', " \t\r\n").into(),
        text.replace(" {", "\n{").into(),
        format!("$N=2\n$BOTH=\\\nadvert_int ${{N}}\\\nstate BACKUP\n{}", instance("$BOTH")).into(),
    ] {
        assert_eq!(Imported::pair(file).file("vipd.toml"), expected);
    }
    let sequence =
        Imported::pair(instance("virtual_ipaddress {\n~SEQ(N, 10, 2, 14) 192.0.2.$N\n}"));
    assert_eq!(sequence.working().groups[0].addresses.len(), 3);
}

#[test]
fn included_files_are_read_in_any_encoding() {
    let main = b"include /etc/keepalived/d/*.conf\ninclude d/*.none\n";
    let included = [b"# caf\xe9\n", instance("").as_bytes()].concat();
    let made = Imported::run(&[("k.conf", main), ("d/a.conf", &included)], &PAIR);
    assert_eq!(made.working().groups.len(), 1);
    Imported::pair(instance("") + "include d/*.conf\n").assert_said("error", "Copy the whole");
}

#[test]
fn a_file_that_cannot_be_understood_gives_its_place_and_writes_nothing() {
    let utf16 = "\u{feff}a".encode_utf16().flat_map(u16::to_le_bytes).collect();
    let rows: [(Vec<u8>, &str); 11] = [
        (instance("notify “/opt/a b”").into(), "k.conf:2: this line has a curly quote (U+201C)"),
        (instance("\u{a0}advert_int 2").into(), "k.conf:2: this line has a no-break space"),
        (utf16, "UTF-16"),
        (instance("track_script {").into(), "k.conf:1: this block is not closed"),
        ((instance("") + "}").into(), "k.conf:11: this `}` closes no block"),
        ("\ninclude k.conf".into(), "k.conf:2: the includes form a loop"),
        ("$A=$A$A\n$A".into(), "k.conf:2: the line is too long"),
        ("~SEQ(A, 9999) ~SEQ(B, 9999) a".into(), "100,000 lines"),
        ("a {\n".repeat(10_000).into(), "k.conf:9: too many blocks"),
        ("primitive ip IPaddr2\n".into(), "cibadmin --query"),
        ("<a>".repeat(10_000).into(), "nested too deeply"),
    ];
    for (file, part) in rows {
        Imported::pair_or_cib(&file).assert_refused(part);
    }
    let large = Imported::pair(vec![b'\n'; 5 << 20]);
    assert!(large.status == 1 && large.errors.contains("4 MiB"), "{}", large.errors);
}

#[test]
fn a_damaged_cib_is_named_before_the_hosts_that_it_should_have() {
    let cib = include_str!("pacemaker/clones.xml");
    let utf16 = format!("\u{feff}{cib}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let rows: [(Vec<u8>, &str); 3] = [
        (Vec::new(), "this file is empty"),
        (utf16, "UTF-16"),
        (format!("lb1:~$ sudo cibadmin --query\n{cib}").into(), "such as a prompt"),
    ];
    for (file, part) in rows {
        Imported::run(&[("cib.xml", &file)], &["cib.xml", "--address=lb1=192.0.2.1"])
            .assert_refused(part);
    }

    let arguments = [&PAIR[..], &["--address=lb3=192.0.2.3"]].concat();
    let made = Imported::run(&[("k.conf", instance("").as_bytes())], &arguments);
    assert!(made.errors.contains("lb3 is not among the hosts"), "{}", made.errors);
}

impl Imported {
    fn pair_or_cib(file: &[u8]) -> Self {
        if file.starts_with(b"<") {
            Self::run(&[("k.conf", file)], &["k.conf"])
        } else {
            Self::pair(file)
        }
    }
}

#[test]
fn the_character_that_breaks_vipd_toml_or_a_key_is_named() {
    let good = include_str!("../../conf/minimal.toml");
    config::parse(&format!("\u{feff}{good}")).unwrap();
    for (from, to, name) in [("= ", "=\u{a0}", "a no-break space"), ("\"", "”", "a curly quote")]
    {
        let mistakes = config::parse(&good.replace(from, to)).unwrap_err();
        assert!(mistakes[0].message.contains(name), "{mistakes:?}");
    }
    let key = "0123456789abcdef".repeat(4);
    Keyring::parse(format!("\u{feff}# ours\n{key}").as_bytes()).unwrap();
    let error = Keyring::parse(format!("{key}\u{200b}").as_bytes()).unwrap_err();
    assert_eq!(error.to_string(), "line 1 has an invisible character (U+200B): delete it");
    let latin = vipd_formats::wire::text::decode(b"a\n# caf\xe9".to_vec()).unwrap_err();
    assert!(latin.to_string().starts_with("line 2 has the byte 0xe9"));
}
