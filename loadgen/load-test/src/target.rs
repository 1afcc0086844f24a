//! The control plane of a live run.

use std::fmt;
use std::path::PathBuf;

use agent_drive::client::ClientOptions;
use fleet::plan::credentials::TokenCommand;
use fleet::setup::options::{ExternalOptions, ExternalPortal};

use crate::Error;

/// A portal or a Manager, and how to reach it. Each setting has the meaning of the `loadgen run`
/// option of the same name, and is checked when a run starts.
#[derive(Clone)]
#[must_use]
pub struct Target {
    address: Address,
    settings: Settings,
}

#[derive(Clone)]
enum Address {
    Mock,
    Portal(String),
    Manager(String),
}

#[derive(Clone, Default, PartialEq)]
struct Settings {
    tokens: Option<String>,
    control: Option<String>,
    control_headers: Vec<String>,
    headers: Vec<String>,
    release_key: Option<PathBuf>,
    api_key_file: Option<PathBuf>,
    ca_file: Option<PathBuf>,
    dialect: Option<PathBuf>,
    is_owned: bool,
    overwrite: bool,
}

impl Target {
    fn at(address: Address) -> Self {
        Self {
            address,
            settings: Settings::default(),
        }
    }

    /// A mock portal that the run starts itself. It takes no settings.
    ///
    /// ```
    /// let target = load_test::Target::mock();
    /// ```
    pub fn mock() -> Self {
        Self::at(Address::Mock)
    }

    /// A portal at this base URL. Its agents need [`tokens`](Self::tokens) or a
    /// [`control`](Self::control) adapter.
    ///
    /// ```
    /// let target = load_test::Target::portal("http://127.0.0.1:8000").tokens("tokens.jsonl");
    /// ```
    pub fn portal(url: impl Into<String>) -> Self {
        Self::at(Address::Portal(url.into()))
    }

    /// A Manager at this base URL, for check-in scenarios.
    ///
    /// ```
    /// let target = load_test::Target::manager("http://127.0.0.1:3000");
    /// ```
    pub fn manager(url: impl Into<String>) -> Self {
        Self::at(Address::Manager(url.into()))
    }

    /// Reads enrollment tokens from a file, from `cmd:COMMAND` or from a URL.
    ///
    /// ```
    /// # let target = load_test::Target::portal("http://127.0.0.1:8000");
    /// let target = target.tokens("cmd:./manage.py make_tokens");
    /// ```
    pub fn tokens(mut self, source: impl Into<String>) -> Self {
        self.settings.tokens = Some(source.into());
        self
    }

    /// Sets the adapter that creates tokens, sets documents and queues operations: a URL or
    /// `cmd:COMMAND`. Without one, such steps are skipped.
    ///
    /// ```
    /// # let target = load_test::Target::portal("http://127.0.0.1:8000");
    /// let target = target.control("http://127.0.0.1:8001");
    /// ```
    pub fn control(mut self, adapter: impl Into<String>) -> Self {
        self.settings.control = Some(adapter.into());
        self
    }

    /// Adds a header to the requests to the control adapter.
    ///
    /// ```
    /// # let target = load_test::Target::portal("http://127.0.0.1:8000");
    /// let target = target.control("http://127.0.0.1:8001").control_header("Authorization", "Bearer test-token");
    /// ```
    pub fn control_header(mut self, name: &str, value: &str) -> Self {
        self.settings
            .control_headers
            .push(format!("{name}: {value}"));
        self
    }

    /// Adds a header to every agent request.
    ///
    /// ```
    /// # let target = load_test::Target::portal("http://127.0.0.1:8000");
    /// let target = target.header("X-Request-Id", "{request_id}");
    /// ```
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.settings.headers.push(format!("{name}: {value}"));
        self
    }

    /// Reads the public keys that sign the portal's releases. Without them, agents reject every
    /// document.
    ///
    /// ```
    /// # let target = load_test::Target::portal("http://127.0.0.1:8000");
    /// let target = target.release_key("release.pub");
    /// ```
    pub fn release_key(mut self, file: impl Into<PathBuf>) -> Self {
        self.settings.release_key = Some(file.into());
        self
    }

    /// Reads the Manager's API key. A Manager on this machine needs none.
    ///
    /// ```
    /// let target = load_test::Target::manager("http://127.0.0.1:3000").api_key_file("api-key");
    /// ```
    pub fn api_key_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.settings.api_key_file = Some(file.into());
        self
    }

    /// Trusts the certificates in a PEM file, in addition to the system's.
    ///
    /// ```
    /// let target = load_test::Target::portal("https://localhost:8443").ca_file("ca.pem");
    /// ```
    pub fn ca_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.settings.ca_file = Some(file.into());
        self
    }

    /// Reads how the portal's wire format differs from the default.
    ///
    /// ```
    /// # let target = load_test::Target::portal("http://127.0.0.1:8000");
    /// let target = target.dialect("dialect.toml");
    /// ```
    pub fn dialect(mut self, file: impl Into<PathBuf>) -> Self {
        self.settings.dialect = Some(file.into());
        self
    }

    /// Confirms that you may load-test a target that is not on this machine. Otherwise a run
    /// against it does not start.
    ///
    /// ```
    /// let target = load_test::Target::portal("https://staging.example").i_own_this_target();
    /// ```
    pub fn i_own_this_target(mut self) -> Self {
        self.settings.is_owned = true;
        self
    }

    /// Lets the adapter replace documents, releases and sites that the lab did not write, and use
    /// clusters that have other servers. Without this, such a run does not start.
    ///
    /// ```
    /// let target = load_test::Target::portal("http://127.0.0.1:8470")
    ///     .control("http://127.0.0.1:8471")
    ///     .overwrite();
    /// ```
    pub fn overwrite(mut self) -> Self {
        self.settings.overwrite = true;
        self
    }

    pub(crate) fn is_owned(&self) -> bool {
        self.settings.is_owned
    }

    /// Converts the settings for the `fleet` crate. The portal is `None` for the mock.
    pub(crate) fn options(
        &self,
        user_agent: String,
    ) -> Result<(Option<ExternalPortal>, ExternalOptions), Error> {
        self.reject_unused_settings()?;
        let settings = self.settings.clone();
        let tokens = settings.tokens.map(|source| source.parse()).transpose();
        let tokens = tokens.map_err(|error| Error::input(format!("tokens: {error}")))?;
        let control = settings.control.map(|adapter| adapter.parse()).transpose();
        let control = control.map_err(|error| Error::input(format!("control: {error}")))?;
        let portal = match &self.address {
            Address::Mock => None,
            Address::Portal(url) | Address::Manager(url) => Some(ExternalPortal {
                url: url.clone(),
                is_manager: matches!(self.address, Address::Manager(_)),
                api_key: settings.api_key_file,
                tokens,
                token_command: TokenCommand::default(),
                identities: None,
                release_key: settings.release_key,
            }),
        };
        let external = ExternalOptions {
            client: ClientOptions {
                headers: settings.headers,
                user_agent: Some(user_agent),
                ca_file: settings.ca_file,
                dialect: settings.dialect,
                ..ClientOptions::default()
            },
            control,
            control_headers: settings.control_headers,
            overwrite: settings.overwrite,
            ..ExternalOptions::default()
        };
        Ok((portal, external))
    }

    fn reject_unused_settings(&self) -> Result<(), Error> {
        let settings = &self.settings;
        let has_portal_settings = settings.tokens.is_some()
            || settings.release_key.is_some()
            || settings.dialect.is_some();
        let problem = match self.address {
            Address::Mock if *settings != Settings::default() => {
                "`Target::mock` takes no settings; use `Target::portal` or `Target::manager`"
            }
            Address::Portal(_) if settings.api_key_file.is_some() => {
                "`api_key_file` needs `Target::manager`"
            }
            Address::Manager(_) if has_portal_settings => {
                "`tokens`, `release_key` and `dialect` need `Target::portal`"
            }
            _ if settings.control.is_none() && !settings.control_headers.is_empty() => {
                "`control_header` needs `control`"
            }
            _ if settings.control.is_none() && settings.overwrite => "`overwrite` needs `control`",
            _ => return Ok(()),
        };
        Err(Error::input(problem))
    }
}

/// Omits the URL and the settings, which can contain credentials.
impl fmt::Debug for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self.address {
            Address::Mock => "Target::mock()",
            Address::Portal(_) => "Target::portal(..)",
            Address::Manager(_) => "Target::manager(..)",
        })
    }
}
