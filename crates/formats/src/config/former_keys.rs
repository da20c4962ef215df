//! Keys that stored files may have under a former name.
//!
//! They are renamed only while a file is read. Its hash covers the keys as written, so a file that one host
//! has rewritten would differ from those of the others.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The file with today's names. A key that is there under both keeps the former one, which is then unknown.
pub(super) fn renamed<'a>(file: &DeTable<'a>) -> DeTable<'a> {
    let mut file = file.clone();
    let Some(DeValue::Array(groups)) = file.get_mut("group").map(Spanned::get_mut) else {
        return file;
    };

    for group in groups.iter_mut() {
        if let DeValue::Table(group) = group.get_mut()
            && let Some(DeValue::Table(proxy)) = group.get_mut("proxy").map(Spanned::get_mut)
            && !proxy.contains_key("failure-expiry")
            && let Some((key, value)) = proxy.remove_entry("restart-window")
        {
            proxy.insert(Spanned::new(key.span(), "failure-expiry".into()), value);
        }
    }
    file
}

#[cfg(test)]
mod tests {
    use crate::config::parse;

    #[test]
    fn a_file_with_a_former_key_loads_with_the_hash_that_hosts_have_stored() {
        let text = "[cluster]\nname = 'c'\n[[node]]\nname = 'a'\naddress = '192.0.2.1'\n\
                    [[group]]\nname = 'g'\nvrid = 1\naddresses = ['192.0.2.9/24']\n\
                    [group.proxy]\ncommand = ['/bin/sleep', '9']\nrestart-window = '7m'\n";

        let (config, _) = parse(text).unwrap();
        assert_eq!(config.groups[0].proxy.as_ref().unwrap().failure_expiry.as_secs(), 7 * 60);
        assert_eq!(config.file_hash(), 70_884_154_353_744_630);

        assert!(parse(&format!("{text}failure-expiry = '1m'")).is_err());
    }
}
