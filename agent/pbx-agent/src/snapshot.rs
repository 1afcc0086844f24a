//! `pbx-agent snapshot list` and `pbx-agent snapshot check` (CMD-14).

use std::path::Path;

use agent_drive::files::Root;
use agent_node::host::download::Downloads;
use agent_node::host::snapshots::{AgentView, CheckReport, Listing, Snapshots, Verdict};
use agent_node::trust::{self, CaFile};
use anyhow::{Context as _, anyhow};
use protocol::dialect::Dialect;
use protocol::id::SnapshotName;
use protocol::pbx::operation::SnapshotSource;
use protocol::text::escape_controls_in_lines;

use crate::cli::SnapshotCommand;
use crate::{Failure, print_line, read_config, runtime};

const UNKNOWN: &str = "-";

pub(crate) fn run(root: &Root, command: SnapshotCommand) -> Result<(), Failure> {
    let view =
        AgentView::enter(root).context("cannot look at the files as the running agent does")?;
    runtime()?.block_on(async {
        let snapshots = open(root).await?;
        match command {
            SnapshotCommand::List { source, json } => {
                print_listing(&snapshots.list(source).await, json)
            }
            SnapshotCommand::Check { name, source, json } => {
                let directory = snapshots.directory_for_copies();
                let name = parse_name(&name, &directory).map_err(Failure::Usage)?;
                if view.is_none() {
                    tracing::warn!(
                        "pbx-agent is not running, so this check also sees files that its unit hides, such as those in /root; \
                         check again once it runs"
                    );
                }
                let searched = source.is_none().then_some(directory.as_path());
                print_report(&snapshots.check(&name, source).await, searched, json)
            }
        }
    })
}

/// k3s's own restore takes a path, so users try one here too.
fn parse_name(text: &str, directory: &Path) -> anyhow::Result<SnapshotName> {
    let directory = directory.display();
    let Some((_, file)) = text.rsplit_once('/') else {
        return SnapshotName::new(text).map_err(|error| {
            anyhow!("{error}; rename the snapshot in {directory} or in the bucket")
        });
    };
    let next_step = match SnapshotName::new(file) {
        Ok(name) => format!("run `pbx-agent snapshot check {name}`"),
        Err(error) => format!("rename it: {error}"),
    };
    Err(anyhow!(
        "a restore takes a snapshot's name, not a path; the file must be in {directory} or in the bucket; once it is, {next_step}"
    ))
}

async fn open(root: &Root) -> anyhow::Result<Snapshots> {
    let config = read_config(root, &Dialect::default())?;
    let tls = trust::client_config(CaFile::of(root, &config))?;
    let downloads = Downloads::with_tls(&tls, config.proxy.as_deref())?;
    Ok(Snapshots::open(root, config.agent.node_name, downloads).await)
}

fn print_text(text: &str) -> Result<(), Failure> {
    print_line(&escape_controls_in_lines(text))
}

fn print_listing(listing: &Listing, json: bool) -> Result<(), Failure> {
    if json {
        print_text(&serde_json::to_string_pretty(listing).context("cannot serialize the list")?)?;
    } else {
        if !listing.snapshots.is_empty() {
            print_text(&table(listing))?;
        } else if listing.errors.is_empty() && listing.unusable.is_empty() {
            print_text("no snapshots")?;
        }
        for file in &listing.unusable {
            print_text(&format!("not usable: {}: {}", file.location, file.reason))?;
        }
    }
    if listing.errors.is_empty() {
        return Ok(());
    }
    let causes = listing.errors.join("; ");
    Err(Failure::Failed(anyhow!("the list is incomplete: {causes}")))
}

fn table(listing: &Listing) -> String {
    let headings = ["NAME", "SOURCE", "TAKEN", "BYTES"];
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    for copy in &listing.snapshots {
        rows.push(vec![
            copy.name.to_string(),
            copy.source.to_string(),
            copy.taken_at
                .map_or(UNKNOWN.to_owned(), |time| time.to_string()),
            copy.size
                .map_or(UNKNOWN.to_owned(), |bytes| bytes.to_string()),
        ]);
    }
    report::aligned(rows, |column| headings[column] == "BYTES").join("\n")
}

/// `searched` is set if the user named no source, so that the bucket was checked only for lack of a
/// copy in that directory.
fn print_report(report: &CheckReport, searched: Option<&Path>, json: bool) -> Result<(), Failure> {
    if json {
        print_text(&serde_json::to_string_pretty(report).context("cannot serialize the result")?)?;
    }
    let name = &report.snapshot;
    let subject = match (report.source, searched) {
        (SnapshotSource::Local, _) => format!("the local copy of {name}"),
        (SnapshotSource::S3, Some(directory)) => format!(
            "{name}, which has no local copy in {},",
            directory.display()
        ),
        (SnapshotSource::S3, None) => format!("the bucket's copy of {name}"),
    };
    match &report.verdict {
        Verdict::Restorable if json => Ok(()),
        Verdict::Restorable => print_text(&next_steps(report)),
        Verdict::Rejected(reason) if report.should_check_bucket => Err(Failure::Unsafe(anyhow!(
            "{subject} cannot be restored on this node: {reason}; \
             the bucket may have an intact copy, so run `pbx-agent snapshot check {name} --source s3`"
        ))),
        Verdict::Rejected(reason) => Err(Failure::Unsafe(anyhow!(
            "{subject} cannot be restored on this node: {reason}"
        ))),
        Verdict::NotChecked(reason) => Err(Failure::Failed(anyhow!(
            "{subject} could not be checked: {reason}"
        ))),
    }
}

fn next_steps(report: &CheckReport) -> String {
    let CheckReport {
        snapshot, source, ..
    } = report;
    let mut lines = vec![format!(
        "{snapshot} passes the checks of a restore on this node."
    )];
    if let Some(server) = &report.running_server {
        lines.push(format!(
            "k3s still runs on {server}. \
             Disable it on all other servers and end their pods first, \
             or the restore is refused."
        ));
    }
    lines.push(format!(
        r#"To restore it, send cluster.restore with {{"snapshot": "{snapshot}", "source": "{source}"}}."#
    ));
    lines.join("\n")
}
