//! Reads any text as a file of nginx, and as what /proc says about one of its processes.
#![no_main]

use libfuzzer_sys::fuzz_target;
use vipd_formats::config::lint;
use vipd_formats::wire::nginx::{self, BadLine, Process, Statement};

fuzz_target!(|text: &str| {
    let (stat, title) = text.split_once('\n').unwrap_or((text, "nginx: worker process"));
    let _ = Process::parse(stat, title);
    assert!(nginx::main_file(text).is_none_or(|path| path.is_absolute()));

    let statements = match nginx::statements(text) {
        Ok(statements) => statements,
        Err(BadLine(line)) => return assert!(line <= text.split('\n').count()),
    };
    let (mut all, mut nesting) = (Vec::new(), 0_usize);
    for statement in statements {
        match statement {
            Statement::Directive(words) => all.push(words),
            Statement::Open(words) => {
                nesting += 1;
                all.push(words);
            }
            Statement::Close => nesting = nesting.checked_sub(1).expect("an open block"),
        }
    }
    assert!(nesting == 0 && all.iter().all(|words| !words.is_empty()));
    let _ = lint::nginx_binds(&all);
});
