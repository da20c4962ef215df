//! The page of recipes and the files in `conf/recipes` agree, and the files are valid.
//!
//! `netns-tests/tests/install/recipes.rs` applies them to running hosts.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use vipd_formats::config::{parse, render};

const PAGE: &str = "docs/guides/recipes.md";
const DIR: &str = "conf/recipes";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|e| panic!("{path}: {e}"))
}

fn shipped_files() -> BTreeSet<String> {
    let entries = fs::read_dir(root().join(DIR)).unwrap();
    entries.map(|entry| format!("{DIR}/{}", entry.unwrap().file_name().display())).collect()
}

/// The sections of the page that are recipes.
fn recipes(page: &str) -> impl Iterator<Item = &str> {
    page.split("\n## ").skip(1).filter(|section| !section.starts_with("Limits\n"))
}

fn linked_file(recipe: &str) -> &str {
    let start = recipe.find(DIR).unwrap_or_else(|| panic!("no link to a file in: {recipe}"));
    recipe[start..].split_once(')').unwrap().0
}

#[test]
fn every_file_is_valid_without_warnings() {
    for name in shipped_files() {
        let text = read(&name);
        let (Ok((_, diagnostics)) | Err(diagnostics)) = parse(&text);
        assert!(diagnostics.is_empty(), "{}", render(&diagnostics, &name, &text, false));
    }
}

#[test]
fn every_recipe_quotes_its_file() {
    let page = read(PAGE);
    for recipe in recipes(&page) {
        let name = linked_file(recipe);
        let file = read(name);

        assert!(recipe.contains("```toml\n"), "{PAGE} shows nothing of {name}");
        for rest in recipe.split("```toml\n").skip(1) {
            let (block, _) = rest.split_once("```").unwrap();
            assert!(file.contains(block), "{name} lacks:\n{block}");
        }
    }
}

#[test]
fn every_file_has_a_recipe() {
    let page = read(PAGE);
    let linked: BTreeSet<_> = recipes(&page).map(linked_file).map(str::to_owned).collect();
    assert_eq!(linked, shipped_files());
}

#[test]
fn a_check_that_would_move_the_address_of_another_service_gets_a_warning() {
    let text = read("conf/recipes/web-and-dns.toml").replace("groups = [\"dns\"]\n", "");
    let (_, warnings) = parse(&text).unwrap();
    let messages: Vec<_> = warnings.iter().map(|warning| warning.message.as_str()).collect();
    assert_eq!(messages, ["the check counts for groups with different proxies"]);
}
