//! No link is broken in a page that the README leads to, and the manual's contents list all of its pages.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use crate::harness::contents;

/// A page without its code blocks.
fn prose(page: &Path) -> String {
    let text = fs::read_to_string(page).unwrap();
    text.split("```").step_by(2).collect()
}

/// The anchors that GitHub gives a page's headings.
fn anchors(page: &Path) -> BTreeSet<String> {
    let text = prose(page).to_lowercase();
    let headings = text
        .lines()
        .filter_map(|line| line.strip_prefix('#')?.split_once(' '));
    let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
    headings
        .map(|(_, title)| String::from_iter(title.chars().filter(is_kept)).replace(' ', "-"))
        .collect()
}

/// The file and the anchor of each link that stays in the repository.
fn links(page: &Path) -> Vec<(PathBuf, Option<String>)> {
    let text = prose(page);
    let targets = text.split("](").skip(1).filter_map(|rest| rest.split_once(')'));
    targets
        .filter(|(target, _)| !target.contains([':', ' ']))
        .map(|(target, _)| match target.split_once('#') {
            Some(("", anchor)) => (page.to_owned(), Some(anchor.to_owned())),
            Some((file, anchor)) => (page.with_file_name(file), Some(anchor.to_owned())),
            None => (page.with_file_name(target), None),
        })
        .collect()
}

fn is_page(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "md")
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let mut unread = vec![Path::new("../README.md").canonicalize().unwrap()];
    let (mut seen, mut broken) = (BTreeSet::from_iter(unread.clone()), Vec::new());
    while let Some(page) = unread.pop() {
        for (file, anchor) in links(&page) {
            let has_anchor = |file: &PathBuf| anchor.as_ref().is_none_or(|it| anchors(file).contains(it));
            match file.canonicalize().ok().filter(has_anchor) {
                Some(file) if is_page(&file) && seen.insert(file.clone()) => unread.push(file),
                Some(_) => {}
                None => broken.push(format!("{}: {} {anchor:?}", page.display(), file.display())),
            }
        }
    }
    assert!(seen.len() > 1 && broken.is_empty(), "{broken:#?}");
}

#[test]
fn the_contents_list_every_page() {
    let index = Path::new("../docs/README.md");
    let listed = BTreeSet::from_iter(links(index).into_iter().map(|(file, _)| file));
    let mut missing = Vec::from_iter(contents(Path::new("../docs")).into_keys());
    missing.retain(|file| is_page(file) && file != index && !listed.contains(file));
    assert!(missing.is_empty(), "{missing:#?}");
}
