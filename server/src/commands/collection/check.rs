//! The check of collections against their directories, for `collection check`, `collection create` and the admin verbs.

use std::time::Duration;

use client::AdminClient;
use client::proto::{CheckCollectionRequest, EntityFinding};
use serde_json::{Value, json};

use super::command::LIST;
use crate::calls::connect::failed;
use crate::cli::ConnectArgs;
use crate::commands::admin::command::Operator;
use crate::commands::admin::listing::Report;
use crate::output::notice;
use crate::text::{self, escaped, words};
use crate::{Exit, VerbError};

/// A restored collection may have a finding for each of its entities.
const REMARKS_MAX: usize = 20;
/// A recovery does not wait longer for a mere remark.
const REMARK_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Look,
    Repair,
}

/// What the check of one collection found.
#[derive(Default)]
pub(crate) struct Check {
    name: String,
    entities: u64,
    findings: Vec<EntityFinding>,
    set_aside: Vec<String>,
    /// What ended it early. The findings and repairs before it stand.
    error: Option<VerbError>,
}

impl Check {
    pub(crate) async fn run(connect: &ConnectArgs, admin: &AdminClient, name: &str, mode: Mode) -> Self {
        let mut check = Self {
            name: name.to_owned(),
            ..Self::default()
        };
        check.error = check.read_pages(connect, admin, mode).await.err();
        check
    }

    async fn read_pages(
        &mut self,
        connect: &ConnectArgs,
        admin: &AdminClient,
        mode: Mode,
    ) -> Result<(), VerbError> {
        let mut start = String::new();
        loop {
            let request = CheckCollectionRequest {
                name: self.name.clone(),
                start,
                repair: mode == Mode::Repair,
            };
            let page = admin.check_collection(request).await;
            let page = page.map_err(failed(connect, "godwit collection check"))?;
            VerbError::check_refusal(page.refused)?;
            self.entities += page.entities;
            self.findings.extend(page.findings);
            self.set_aside.extend(page.set_aside);
            if page.next.is_empty() {
                return Ok(());
            }
            start = page.next;
        }
    }

    /// Fails only if nothing was checked.
    pub(crate) fn into_report(self) -> Result<Report, VerbError> {
        let is_sound = self.error.is_none() && !self.has_unrepaired();
        let report = Report {
            text: self.text(),
            document: self.document(),
            exit: if is_sound { Exit::Ok } else { Exit::Unsound },
        };
        match self.error {
            Some(error) if self.entities == 0 && self.findings.is_empty() => Err(error),
            _ => Ok(report),
        }
    }

    /// The findings as notices; none if all is well.
    pub(crate) fn remarks(&self) -> Vec<String> {
        let remark = |it: &EntityFinding| format!("{}: {}: {}", self.entity(&it.id), it.kind, it.detail);
        let mut remarks = Vec::from_iter(self.findings.iter().take(REMARKS_MAX).map(remark));
        let name = &self.name;
        if self.findings.len() > REMARKS_MAX {
            let more = self.findings.len() - REMARKS_MAX;
            remarks.push(format!(
                "and {more} more; `godwit collection check {name}` shows what remains"
            ));
        }
        if let Some(error) = &self.error {
            remarks.push(format!(
                "the collection was not checked for restored entities: {error}. Run `godwit collection check {name} --repair`"
            ));
        }
        remarks
    }

    fn has_unrepaired(&self) -> bool {
        self.findings.iter().any(|finding| !finding.repaired)
    }

    fn entity(&self, id: &str) -> String {
        format!("{}/{id}", self.name)
    }

    fn text(&self) -> String {
        let name = escaped(self.name.as_bytes());
        let row = |it: &EntityFinding| {
            let repaired = if it.repaired { "yes" } else { "no" };
            let entity = self.entity(&it.id);
            [entity.as_str(), it.kind.as_str(), repaired, it.detail.as_str()]
                .map(|cell| escaped(cell.as_bytes()))
        };
        let noun = if self.entities == 1 { "entity" } else { "entities" };
        let findings = text::counted(self.findings.len() as u64, "finding");
        let mut lines = vec![match &self.error {
            None => format!("collection {name}: {} {noun} checked, {findings}", self.entities),
            Some(error) => format!(
                "collection {name}: the check stopped after {} {noun}: {}",
                self.entities,
                escaped(error.to_string().as_bytes())
            ),
        }];
        if !self.findings.is_empty() {
            let columns = ["entity", "finding", "repaired", "detail"].map(words);
            lines.push(text::table(columns, self.findings.iter().map(row)));
        }
        if self.has_unrepaired() {
            lines.push(format!(
                "`godwit collection check {name} --repair` repairs them, and deletes no key"
            ));
        }
        let copies = self
            .set_aside
            .iter()
            .map(|id| escaped(self.entity(id).as_bytes()));
        lines.extend(copies.map(|entity| format!("set aside: {entity}")));
        if !self.set_aside.is_empty() {
            lines.push(format!(
                "read a copy with `godwit kv --entity {name}/ID scan`, and delete it with \
                 `godwit collection destroy {name}/ID`"
            ));
        }
        lines.join("\n")
    }

    fn document(&self) -> Value {
        let finding = |it: &EntityFinding| json!({ "entity": self.entity(&it.id), "kind": it.kind, "detail": it.detail, "repaired": it.repaired });
        json!({
            "name": self.name,
            "entities": self.entities,
            "findings": Vec::from_iter(self.findings.iter().map(finding)),
            "set_aside": Vec::from_iter(self.set_aside.iter().map(|id| self.entity(id))),
            "error": self.error.as_ref().map(ToString::to_string),
        })
    }
}

impl Operator<'_> {
    /// Adds the check of every collection to the report of a scrub.
    pub(crate) async fn with_collections(&self, mut report: Report) -> Report {
        let collections = match self.calls.collections().await {
            Ok(reply) => reply.collections,
            Err(error) => {
                let error = failed(self.connect, LIST)(error).to_string();
                report.text += &format!(
                    "\n\nthe collections were not checked: {}",
                    escaped(error.as_bytes())
                );
                report.document["collections_error"] = error.into();
                report.exit = Exit::Unsound;
                Vec::new()
            }
        };
        let mut documents = Vec::new();
        for collection in collections {
            let check = Check::run(self.connect, &self.calls, &collection.name, Mode::Look).await;
            if check.has_unrepaired() || check.error.is_some() {
                report.exit = Exit::Unsound;
            }
            report.text += &format!("\n\n{}", check.text());
            documents.push(check.document());
        }
        report.document["collections"] = documents.into();
        report
    }

    /// Says what follows a forced recovery, if there are collections.
    pub(crate) async fn mention_reconciliation(&self) {
        let reply = tokio::time::timeout(REMARK_TIMEOUT, self.calls.collections()).await;
        if matches!(reply, Ok(Ok(reply)) if !reply.collections.is_empty()) {
            notice(
                "after the recovery, the controller reconciles entities with their directories; \
                 `godwit admin status` and `godwit collection check NAME` show the result",
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(repaired: [bool; 2]) -> Check {
        let finding = |repaired| EntityFinding {
            id: "a\u{9b}".into(),
            kind: "duplicate".into(),
            detail: String::new(),
            repaired,
        };
        Check {
            name: "users".into(),
            entities: 3,
            findings: repaired.map(finding).into(),
            set_aside: vec!["b~aside-1".into()],
            error: None,
        }
    }

    #[test]
    fn only_an_unrepaired_finding_is_unsound() {
        assert_eq!(check([true, true]).into_report().unwrap().exit, Exit::Ok);
        let report = check([true, false]).into_report().unwrap();
        assert_eq!(report.exit, Exit::Unsound);
        for words in [r"users/a\xc2\x9b", "users --repair", "set aside: users/b~aside-1"] {
            assert!(report.text.contains(words), "{}", report.text);
        }
    }

    #[test]
    fn an_interrupted_check_keeps_its_findings() {
        let mut check = check([true, true]);
        check.error = Some(VerbError::NoShardsYet);
        let report = check.into_report().unwrap();
        assert_eq!(report.exit, Exit::Unsound);
        assert_eq!(report.document["findings"][1]["repaired"], true);
        assert!(report.document["error"].is_string());
    }
}
