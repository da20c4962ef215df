//! The status page of real daemons in a real browser.

use std::path::PathBuf;
use std::time::Duration;

use netns_tests::browser::Browser;
use netns_tests::peer::haproxy;
use netns_tests::three_nodes::{GROUP, Kind, PATIENT_LEASE, ThreeNodes, VIP};
use netns_tests::{Error, Result};

const SECOND: Duration = Duration::from_secs(1);
const PORT: u16 = 8113;

/// The directory for the pictures of the documents, from `make pictures`.
fn pictures() -> Option<PathBuf> {
    std::env::var_os("VIPD_PICTURES").map(PathBuf::from)
}

/// Checks that nothing is cut off on a screen of this size.
fn fits(browser: &mut Browser, size: (u32, u32), dark: bool) -> Result {
    browser.screen(size, dark)?;
    browser.wait("document.documentElement.scrollWidth <= innerWidth", 5 * SECOND)?;
    Ok(())
}

/// Checks the page, and takes a picture if there is a directory for it.
fn picture(browser: &mut Browser, name: &str, size: (u32, u32)) -> Result {
    fits(browser, size, false)?;
    let Some(dir) = pictures() else { return Ok(()) };
    std::fs::create_dir_all(&dir).map_err(Error::io("make a directory for pictures"))?;
    browser.picture(&dir.join(format!("{name}.png")))
}

/// A script that asks whether the page shows a text.
fn shows(text: &str) -> String {
    format!("document.body.innerText.includes({})", serde_json::Value::from(text))
}

/// A file with a proxy and a check, as users have.
fn config(cluster: &ThreeNodes) -> Result<String> {
    let command = haproxy::command(&haproxy::write_shared_config(cluster.lab.dir(), 5000, &[])?);
    let proxy = format!("proxy = {{ command = {command:?}, user = \"haproxy\" }}");
    let config = cluster.builder().map_groups(|group| group.keys(&proxy));
    let check = "[[check]]\nname = \"haproxy\"\ntcp = \"127.0.0.1:5000\"";
    Ok(config.tables(&format!("{check}\n[http]\nport = {PORT}")).text())
}

#[test]
fn the_status_page_shows_what_happens_and_says_when_it_is_outdated() -> Result {
    let mut cluster = ThreeNodes::new("page", Kind::Lease)?.with_lease(Some(PATIENT_LEASE));
    let config = config(&cluster)?;
    cluster.start_all(&config)?;
    let first = cluster.wait_ready()?;
    // The page of the backup with the lowest priority.
    let asked = if first == 2 { 1 } else { 2 };
    let name = |n: usize| format!("hap{}", n + 1);
    let url = format!("http://192.168.34.{}:{PORT}/", 132 + asked);
    let mut browser = Browser::open(&cluster.client, &url)?;
    let served_by = |n: usize| shows(&format!("{GROUP} {VIP} is served by {}", name(n)));
    browser.wait(&served_by(first), 10 * SECOND)?;
    browser.wait("document.title.startsWith('OK')", 10 * SECOND)?;
    let paint = "performance.getEntriesByName('first-contentful-paint')[0]?.startTime";
    println!("first paint after {} ms, with the start of the browser", browser.run(paint)?);
    browser.run("(window.isOld = true, location.reload())")?;
    browser.wait(&format!("!window.isOld && {paint} > 0"), 10 * SECOND)?;
    println!("first paint after {} ms in a browser that runs", browser.run(paint)?);
    picture(&mut browser, "status-page", (1100, 620))?;
    fits(&mut browser, (390, 844), true)?;
    browser.screen((1100, 700), false)?;

    // The page shows the reason as text, not as HTML.
    let reason = "<img src=x onerror=document.title=1>";
    cluster.ctl(asked, &["standby", &name(asked), "--yes", "--reason", reason])?;
    browser.wait(&shows(reason), 10 * SECOND)?;
    assert_eq!(browser.run("document.images.length")?, 0);
    cluster.ctl(asked, &["resume", &name(asked)])?;
    browser.wait(&format!("!({})", shows(reason)), 10 * SECOND)?;

    cluster.power_loss(first)?;
    let next = cluster.wait_holder_but(Some(first), 10 * SECOND)?;
    browser.wait(&served_by(next), 15 * SECOND)?;
    browser.wait(&shows("NOT SAFE IF ANOTHER HOST FAILS"), 10 * SECOND)?;
    // The history waits until the cause is known.
    browser.wait(&shows(&format!("now on {}", name(next))), 15 * SECOND)?;
    picture(&mut browser, "status-page-problem", (1100, 800))?;
    fits(&mut browser, (1920, 1080), true)?;

    cluster.process(asked).freeze()?;
    browser.wait("!document.getElementById('old').hidden", 15 * SECOND)?;
    cluster.process(asked).thaw()?;
    browser.wait("document.getElementById('old').hidden", 15 * SECOND)?;
    Ok(())
}
