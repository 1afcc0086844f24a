//! Checks, creates and reserves the directory for a run's results, and moves an earlier run's files
//! aside.

mod lock;

use std::fs::{File, TryLockError};
use std::path::{Component, Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use agent_drive::files::{Durability, replace, set_aside};
use agent_drive::secrets::add_own_path;
use results::Exit;
use results::population::{AGENT_LOG_FILE, AGENT_REQUESTS_FILE};
use results::run::REQUESTS_FILE;
use results::{ERRORS_FILE, FailedCheck, SUITE_FILE, Suite};

use crate::output::print_diagnostic;
use crate::run::{PREVIOUS_RESULT, RESULT, RESULTS};
use crate::{input_file, reports};

/// The name to which a previous run's page is moved.
const PREVIOUS_HTML: &str = "report-before.html";
/// The same for the list of a previous suite's runs.
const PREVIOUS_SUITE: &str = "suite-before.json";

/// The `--out` of this process, and once that exists, the lock that keeps other runs out of it.
static RESERVED: OnceLock<PathBuf> = OnceLock::new();
static LOCK: OnceLock<File> = OnceLock::new();

/// Why a result cannot be stored in a directory.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error("--out {}: cannot create the directory: {error}", directory.display())]
    Create {
        directory: PathBuf,
        error: io::Error,
    },
    #[error("{RESULTS}: cannot create the result directory: {error} (--out)")]
    CreateDefault { error: io::Error },
    #[error("{}: cannot write: {error}", file.display())]
    Write { file: PathBuf, error: io::Error },
    #[error("--out {}: another run is using this directory; wait for its end, or choose another directory", .0.display())]
    InUse(PathBuf),
}

/// What happens to the runs that passed in an earlier suite.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PassedRuns {
    SetAside,
    /// For `--only-failed`.
    Kept,
}

/// Reserves `out` until the process ends, and renames an earlier run's files. A command calls this
/// first, so that none of its errors leaves an earlier verdict in place.
///
/// # Errors
/// If another run is using the directory, which then stays as it is.
pub fn reserve_out(out: Option<&Path>, passed_runs: PassedRuns) -> Result<(), DirectoryError> {
    let Some(out) = out else { return Ok(()) };
    RESERVED.get_or_init(|| out.to_owned());
    if out.is_dir() {
        lock_if_reserved(out)?;
        // Otherwise the run's own check reports the problem.
        if check_writable(out).is_ok() {
            set_files_aside(out, passed_runs);
            rename_requests(out);
        }
    }
    Ok(())
}

fn lock_if_reserved(directory: &Path) -> Result<(), DirectoryError> {
    if LOCK.get().is_some() || RESERVED.get().is_none_or(|it| it != directory) {
        return Ok(());
    }
    let opened = File::open(directory).map_err(TryLockError::Error);
    match opened.and_then(|file| lock::try_lock(&file).map(|()| file)) {
        Ok(file) => _ = LOCK.set(file),
        Err(TryLockError::WouldBlock) => return Err(DirectoryError::InUse(directory.to_owned())),
        // Some file systems have no locks.
        Err(TryLockError::Error(error)) => print_diagnostic(&format!(
            "warning: --out {}: cannot lock the directory, so give no other run the same one: {error}",
            directory.display()
        )),
    }
    Ok(())
}

/// Creates `out`, or else a new directory for the scenario `name`.
pub(crate) fn create(out: Option<PathBuf>, name: &str) -> Result<PathBuf, DirectoryError> {
    let directory = match out {
        Some(directory) => match fs::create_dir_all(&directory) {
            Ok(()) => directory,
            Err(error) => return Err(DirectoryError::Create { directory, error }),
        },
        None => create_numbered_directory(name)
            .map_err(|error| DirectoryError::CreateDefault { error })?,
    };
    add_own_path(&directory);
    lock_if_reserved(&directory)?;
    check_writable(&directory)?;
    Ok(directory)
}

/// Checks that `directory` is writable or can be created, without creating it.
pub(crate) fn check(directory: &Path) -> Result<(), DirectoryError> {
    if directory.is_dir() {
        return check_writable(directory);
    }
    let mut ancestors = directory.ancestors().map(|ancestor| {
        if ancestor.as_os_str().is_empty() {
            Path::new(".")
        } else {
            ancestor
        }
    });
    let nearest = ancestors.find(|ancestor| ancestor.symlink_metadata().is_ok());
    match tempfile::tempfile_in(nearest.unwrap_or(directory)) {
        Ok(_) => Ok(()),
        Err(error) => Err(DirectoryError::Create {
            directory: directory.to_owned(),
            error,
        }),
    }
}

/// Checks that a result can be written to `directory`, replacing any existing one.
fn check_writable(directory: &Path) -> Result<(), DirectoryError> {
    let file = directory.join(RESULT);
    let writable = if file.is_dir() {
        Err(io::ErrorKind::IsADirectory.into())
    } else {
        // An unnamed file cannot collide with another run's probe or result.
        tempfile::tempfile_in(directory).map(drop)
    };
    writable.map_err(|error| DirectoryError::Write { file, error })
}

/// Creates the first unused numbered directory. Creation is atomic, so concurrent runs get
/// different ones.
fn create_numbered_directory(name: &str) -> io::Result<PathBuf> {
    // The name can come from a result file, and should need no quotes in a shell.
    let name = name.replace(|it: char| !it.is_ascii_alphanumeric() && it != '_', "-");
    fs::create_dir_all(RESULTS)?;
    let mut number = 1;
    loop {
        let directory = Path::new(RESULTS).join(format!("{name}-{number}"));
        match fs::create_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => number += 1,
            created => return created.map(|()| directory),
        }
    }
}

/// Renames an earlier run's files, so that they cannot be mistaken for this run's.
pub(crate) fn set_result_aside(out: &Path) {
    set_reports_aside(out);
    rename_requests(out);
}

fn rename_requests(out: &Path) {
    rename(out, REQUESTS_FILE, &format!("{REQUESTS_FILE}.before"));
}

/// Like [`set_result_aside`], for the files that a run writes only at its end.
pub(crate) fn set_reports_aside(out: &Path) {
    set_files_aside(out, PassedRuns::SetAside);
}

fn set_files_aside(out: &Path, passed_runs: PassedRuns) {
    // The JUnit file loses its extension, because CI systems collect `*.xml`.
    let fixed = [
        (RESULT, PREVIOUS_RESULT),
        (reports::HTML, PREVIOUS_HTML),
        (reports::JUNIT, "junit.xml.before"),
    ];
    let har_files = fs::read_dir(out)
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|it| it.file_name().into_string().ok())
        .filter(|it| {
            FailedCheck::is_file_name(it)
                || [ERRORS_FILE, AGENT_REQUESTS_FILE, AGENT_LOG_FILE].contains(&it.as_str())
        });
    let mut renames: Vec<_> = har_files
        .map(|name| (name.clone(), name + ".before"))
        .collect();
    renames.extend(fixed.map(|(name, aside)| (name.to_owned(), aside.to_owned())));
    // Another program's file can have this name.
    let suite = read_suite(&out.join(SUITE_FILE));
    if suite.is_some() {
        renames.push((SUITE_FILE.to_owned(), PREVIOUS_SUITE.to_owned()));
    }
    let has_page = out.join(reports::HTML).is_file();
    for (name, aside) in &renames {
        rename(out, name, aside);
    }
    if has_page {
        redirect_links(&out.join(PREVIOUS_HTML), &renames);
    }
    for run in suite.into_iter().flat_map(|suite| suite.runs) {
        let Some(directory) = run.directory.and_then(|it| run_directory(out, &it)) else {
            continue;
        };
        let is_kept = passed_runs == PassedRuns::Kept && run.exit == Exit::Passed;
        // The earlier page of the suite links to the copy.
        if !is_kept
            || fs::copy(directory.join(reports::HTML), directory.join(PREVIOUS_HTML)).is_err()
        {
            set_result_aside(&directory);
        }
    }
}

/// Points the links of a renamed page at the renamed files, because a later run takes their names.
fn redirect_links(page: &Path, renames: &[(String, String)]) {
    let redirect = || {
        let original = fs::read_to_string(page)?;
        // A suite's page links to the pages of its runs. Text has no unescaped quotes.
        let link_end = |name| format!("/{name}\">");
        let mut text = original.replace(&link_end(reports::HTML), &link_end(PREVIOUS_HTML));
        for (name, aside) in renames {
            text = text.replace(&format!("href=\"{name}\""), &format!("href=\"{aside}\""));
        }
        if text == original {
            return Ok(());
        }
        replace(
            page,
            reports::FILE_MODE,
            text.as_bytes(),
            Durability::ProgramEnd,
        )
    };
    if let Err(error) = redirect() {
        print_diagnostic(&format!(
            "{}: cannot update its links, which now lead to later results: {error}",
            page.display()
        ));
    }
}

/// Makes room for a suite whose runs use these subdirectories of `out`, after
/// `set_result_aside`. It also renames the results of the previous suite's other runs, which
/// `out/*` would match, except those that are `kept`.
pub fn set_suite_aside(out: &Path, directories: &[&str], kept: &[&str]) {
    let previous = previous_suite(out).unwrap_or_default();
    let of_previous = previous
        .runs
        .iter()
        .filter_map(|run| run.directory.as_deref());
    let all = directories.iter().copied().chain(of_previous);
    for directory in all
        .filter(|it| !kept.contains(it))
        .filter_map(|it| run_directory(out, it))
    {
        set_result_aside(&directory);
    }
    rename(out, SUITE_FILE, PREVIOUS_SUITE);
}

/// `None` unless it is an existing subdirectory of `out`.
fn run_directory(out: &Path, directory: &str) -> Option<PathBuf> {
    let components: Vec<_> = Path::new(directory).components().collect();
    let path = out.join(directory);
    (matches!(components[..], [Component::Normal(_)]) && path.is_dir()).then_some(path)
}

/// The suite that `out` had before this command.
pub fn previous_suite(out: &Path) -> Option<Suite> {
    read_suite(&out.join(PREVIOUS_SUITE))
}

fn read_suite(file: &Path) -> Option<Suite> {
    let file = input_file::open(file, SUITE_FILE).ok()?;
    serde_json::from_reader(io::BufReader::new(file)).ok()
}

fn rename(directory: &Path, name: &str, aside: &str) {
    let previous = directory.join(name);
    if let Err(error) = set_aside(&previous, &directory.join(aside)) {
        print_diagnostic(&format!(
            "{}: cannot move the previous result aside; it will be overwritten: {error}",
            previous.display()
        ));
    }
}
