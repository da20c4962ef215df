//! The licences of the libraries in the programs reach everybody who gets a package.

use std::path::Path;
use std::process::Command;

use crate::scratch::Dir;

const NOTICES: &str = include_str!("../../packaging/THIRD-PARTY-NOTICES");

/// Runs shell commands in the repository, and returns their output. `$BUILD` has the programs, and
/// `$OUT` is an empty directory.
fn shell(name: &str, commands: &str) -> String {
    let out = Dir::new(&format!("notices-{name}"));
    let output = Command::new("sh")
        .args(["-ec", commands])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .env("BUILD", Path::new(env!("CARGO_BIN_EXE_vipd")).parent().unwrap())
        .env("OUT", &out.0)
        .env("DPKG_DEB_COMPRESSOR_TYPE", "none")
        .output()
        .unwrap();
    assert!(output.status.success(), "{name}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn the_notices_match_the_dependencies() {
    assert!(shell("new", "scripts/notices.sh") == NOTICES, "run `make notices`");
    for words in ["\nring ", "third_party/fiat/LICENSE", "Redistributions in binary form"] {
        assert!(NOTICES.contains(words), "{words}");
    }
    assert!(!NOTICES.contains("\nproptest "), "only the tests use it");
}

/// The rpm lists the same installed files as the archive.
#[test]
fn the_package_the_archive_and_the_image_carry_the_notices() {
    let layer = r#"tar -C "$OUT" -xf "$(scripts/image.sh "$BUILD" "$OUT")"
        zcat "$OUT/$(jq -r '.[0].Layers[0]' "$OUT/manifest.json")""#;
    for (kind, print_tar) in [
        ("deb", r#"dpkg-deb --fsys-tarfile "$(scripts/package.sh deb "$BUILD" "$OUT")""#),
        ("tar", r#"zcat "$(scripts/package.sh tar "$BUILD" "$OUT")""#),
        ("image", layer),
    ] {
        let commands = format!("{print_tar} | tar -xO ./usr/share/doc/vipd/THIRD-PARTY-NOTICES");
        assert!(shell(kind, &commands) == NOTICES, "{kind}");
    }
}
