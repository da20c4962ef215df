//! Records what became of each setting. It is unchanged only if nothing else was recorded for it.

use std::collections::BTreeSet;
use std::sync::Arc;

use vipd_data::finding::{Finding, Verdict};

use super::ImportError;

/// Where a setting is.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) file: Arc<str>,
    /// From 1; 0 stands for the whole file.
    pub(super) line: usize,
    /// Tells the settings of one line apart.
    pub(super) nth: usize,
}

/// What became of the settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// Errors were left out, warnings and notes have changed, and the rest is in one of the lists.
    pub findings: Vec<Finding>,
    /// The keywords that mean the same with vipd, wherever they stand.
    pub unchanged: Vec<String>,
    /// The keywords that vipd has no use for.
    pub not_needed: Vec<String>,
}

/// A setting that was understood.
#[derive(Debug)]
struct Known {
    at: Place,
    /// The outermost block around it.
    within: Place,
    key: String,
    is_needed: bool,
}

/// The findings so far.
#[derive(Debug, Default)]
pub(super) struct Notes {
    remarks: Vec<(Place, Verdict, String)>,
    known: Vec<Known>,
    within: Place,
    /// Blocks of which nothing is left.
    dropped: BTreeSet<Place>,
    /// Whether some hosts go on with keepalived.
    is_mixed: bool,
}

impl Notes {
    pub(super) fn new(is_mixed: bool) -> Self {
        Self { is_mixed, ..Self::default() }
    }

    /// The following settings belong to this block.
    pub(super) fn enter(&mut self, block: &Place) {
        self.within = block.clone();
    }

    fn know(&mut self, at: &Place, key: &str, is_needed: bool) {
        let (at, within, key) = (at.clone(), self.within.clone(), key.to_owned());
        self.known.push(Known { at, within, key, is_needed });
    }

    /// Records a setting that vipd has as well.
    pub(super) fn converted(&mut self, at: &Place, key: &str) {
        self.know(at, key, true);
    }

    /// Records a setting that vipd has no use for.
    pub(super) fn not_needed(&mut self, at: &Place, key: &str) {
        self.know(at, key, false);
    }

    /// Records a setting that works differently with vipd.
    pub(super) fn changed(&mut self, at: &Place, text: impl Into<String>) {
        self.remarks.push((at.clone(), Verdict::Note, text.into()));
    }

    /// Records a setting that did not do what it says.
    pub(super) fn mistake(&mut self, at: &Place, text: impl Into<String>) {
        self.remarks.push((at.clone(), Verdict::Warning, text.into()));
    }

    /// The same for a block that had no effect, with everything in it.
    pub(super) fn block_ignored(&mut self, at: &Place, text: impl Into<String>) {
        self.dropped.insert(at.clone());
        self.mistake(at, text);
    }

    /// Records a setting that was left out, or that cannot work.
    pub(super) fn left_out(&mut self, at: &Place, text: impl Into<String>) {
        self.remarks.push((at.clone(), Verdict::Error, text.into()));
    }

    /// The same for a block, with everything in it.
    pub(super) fn block_left_out(&mut self, at: &Place, text: impl Into<String>) {
        self.dropped.insert(at.clone());
        self.left_out(at, text);
    }

    /// Records a change after which keepalived and vipd do not accept each other's adverts.
    pub(super) fn incompatible(&mut self, at: &Place, what: &str, remedy: &str) {
        let text = format!("{what}, so keepalived and vipd would both serve the address");
        if self.is_mixed {
            self.left_out(at, format!("{text}. First {remedy} on all hosts, and import again"));
        } else {
            let remedy = format!(
                "To avoid that, first {remedy}; or, if you switch by hand, stop keepalived everywhere before vipd starts"
            );
            self.changed(at, format!("{text}. {remedy}"));
        }
    }

    /// The places that something was recorded for.
    pub(super) fn places(&self) -> BTreeSet<Place> {
        let remarks = self.remarks.iter().map(|(at, ..)| at);
        remarks.chain(self.known.iter().map(|known| &known.at)).cloned().collect()
    }

    /// The places of everything that was left out.
    pub(super) fn places_left_out(&self) -> BTreeSet<Place> {
        let errors = self.remarks.iter().filter(|(_, verdict, _)| *verdict == Verdict::Error);
        errors.map(|(at, ..)| at.clone()).collect()
    }

    /// Ends the import, because nothing can be written.
    pub(super) fn fail(&mut self, at: &Place, text: impl Into<String>) -> ImportError {
        self.left_out(at, text);
        let mut findings = std::mem::take(self).finish().findings;
        findings.retain(|finding| finding.verdict == Verdict::Error);
        ImportError::Unusable(findings)
    }

    pub(super) fn finish(self) -> Report {
        let remarked: BTreeSet<_> = self.remarks.iter().map(|(at, ..)| at).collect();
        let is_intact = |k: &&Known| !remarked.contains(&k.at) && !self.dropped.contains(&k.within);
        let (intact, others): (Vec<_>, Vec<_>) = self.known.iter().partition(is_intact);
        let others: BTreeSet<_> = others.into_iter().map(|known| &known.key).collect();
        let keys = |is_needed: bool| {
            let all =
                intact.iter().filter(|k| k.is_needed == is_needed && !others.contains(&k.key));
            all.map(|known| known.key.clone()).collect::<BTreeSet<_>>()
        };
        let unchanged = keys(true);
        let not_needed = Vec::from_iter(&keys(false) - &unchanged);
        let unchanged = Vec::from_iter(unchanged);
        // Many findings are the same for several hosts or groups.
        let mut seen = BTreeSet::new();
        let remarks = self.remarks.iter().filter(|(_, _, text)| seen.insert(text));
        let remarks = remarks.map(|(at, verdict, text)| finding(at, *verdict, text));
        let intact = intact.iter().map(|known| finding(&known.at, Verdict::Ok, &known.key));
        Report { findings: remarks.chain(intact).collect(), unchanged, not_needed }
    }
}

fn finding(at: &Place, verdict: Verdict, text: &str) -> Finding {
    Finding {
        about: at.file.to_string(),
        verdict,
        // It may quote the file, and is shown in a terminal.
        text: text.replace(char::is_control, " "),
        fix: None,
        line: Some(at.line).filter(|line| *line > 0),
        column: None,
    }
}
