//! Client options for reaching a staging system: headers, certificates, proxy, source addresses and
//! dialect.
//!
//! Errors name the command-line option and never quote a header value or a key.

mod error;

use std::fs::File;
use std::io::Read as _;
use std::net::{IpAddr, UdpSocket};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use http::header::{CONNECTION, CONTENT_LENGTH, HOST, TRANSFER_ENCODING, USER_AGENT};
use http::{HeaderMap, HeaderName, HeaderValue};
use protocol::dialect::{Dialect, DialectFile};
use protocol::text::SourceLine;
use rustls::ClientConfig;
use serde::{Deserialize, Serialize};

pub(crate) use self::error::{FileError, FileProblem, HeaderError};
use crate::base_url::BaseUrl;
use crate::header_files::HeaderSource;
use crate::tls::{Trust, fleet_client_config, present_certificate};
use crate::transport::{Settings, Transport};

/// The size limit of a certificate, key, header or dialect file.
const FILE_BYTES_MAX: usize = 1 << 20;
/// The lengths at which any name in braces is taken for a placeholder.
const PLACEHOLDER_NAME_BYTES: RangeInclusive<usize> = 2..=20;

/// In the value of a `--header`, stands for a new ID for each request.
pub const REQUEST_ID: &str = "{request_id}";
/// Stands for a W3C trace context with that ID.
pub const TRACEPARENT: &str = "{traceparent}";

/// Client options as given on the command line.
#[derive(Debug, Clone, Default)]
pub struct ClientOptions {
    /// `--header`: `Name: value`, or `@FILE` with one header per line.
    pub headers: Vec<String>,
    /// The `User-Agent`, unless `headers` has one.
    pub user_agent: Option<String>,
    /// `--ca-file`: certificates to trust in addition to the system's.
    pub ca_file: Option<PathBuf>,
    /// `--client-cert`: a certificate chain, optionally with its key.
    pub client_cert: Option<PathBuf>,
    /// `--client-key`.
    pub client_key: Option<PathBuf>,
    /// `--proxy`: an HTTP CONNECT proxy.
    pub proxy: Option<String>,
    /// `--source-address`.
    pub source_addresses: Vec<IpAddr>,
    /// `--dialect`.
    pub dialect: Option<PathBuf>,
}

/// Validated client options with the contents of their files, in a form that can be sent to a
/// worker process.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Client {
    headers: Vec<String>,
    /// Where `headers` came from; empty if they are never reread.
    #[serde(default)]
    header_sources: Vec<HeaderSource>,
    user_agent: Option<String>,
    ca_pem: Option<String>,
    identity_pem: Option<String>,
    proxy: Option<String>,
    source_addresses: Vec<IpAddr>,
    dialect: Dialect,
}

impl ClientOptions {
    /// Reads the files and validates the options.
    ///
    /// # Errors
    /// The first invalid option, with the remedy.
    pub fn load(&self) -> Result<Client, String> {
        let read = |option, path: &Option<PathBuf>| {
            path.as_deref()
                .map(|path| read_text(option, path))
                .transpose()
                .map_err(|error| error.to_string())
        };
        let key = read("--client-key", &self.client_key)?.unwrap_or_default();
        let header_sources =
            read_sources("--header", &self.headers).map_err(|error| error.to_string())?;
        let client = Client {
            headers: header_lines(&header_sources),
            header_sources,
            user_agent: self.user_agent.clone(),
            ca_pem: read("--ca-file", &self.ca_file)?,
            identity_pem: read("--client-cert", &self.client_cert)?
                .map(|chain| format!("{chain}\n{key}")),
            proxy: self.proxy.clone(),
            source_addresses: self.source_addresses.clone(),
            dialect: self
                .dialect
                .as_deref()
                .map(read_dialect)
                .transpose()?
                .unwrap_or_default(),
        };
        for address in &self.source_addresses {
            UdpSocket::bind((*address, 0)).map_err(|error| {
                format!("--source-address {address}: {error}; use an address of this machine")
            })?;
        }
        client.headers().map_err(|error| error.to_string())?;
        client.proxy()?;
        if client.ca_pem.is_some() || client.identity_pem.is_some() {
            client.tls()?;
        }
        Ok(client)
    }
}

impl Client {
    /// The target's dialect.
    pub fn dialect(&self) -> &Dialect {
        &self.dialect
    }

    /// Makes [`Self::dialect`] sign requests for this base URL. A serialized client forgets it.
    pub fn locate_dialect(&mut self, base: &BaseUrl) {
        self.dialect = base.locate(&self.dialect);
    }

    /// A copy for another machine, where the header files do not exist.
    #[must_use]
    pub fn with_fixed_headers(&self) -> Self {
        Self {
            header_sources: Vec::new(),
            ..self.clone()
        }
    }

    /// The addresses of `--source-address`.
    pub fn source_addresses(&self) -> &[IpAddr] {
        &self.source_addresses
    }

    /// The contents of `--ca-file`.
    pub fn ca_pem(&self) -> Option<&str> {
        self.ca_pem.as_deref()
    }

    /// The words of the extra headers' values, which may be credentials.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        let values = self.headers.iter().filter_map(|line| line.split_once(':'));
        values.flat_map(|(_, value)| value.split([' ', '=', ';']))
    }

    /// The proxy's address.
    ///
    /// # Errors
    /// If it is not a plain `http` URL.
    pub fn proxy(&self) -> Result<Option<BaseUrl>, String> {
        let parse = |url: &str| {
            BaseUrl::parse_manager(url)
                .ok()
                .filter(|it| !it.is_secure())
                .ok_or_else(|| "--proxy: expected http://HOST:PORT, without credentials".to_owned())
        };
        self.proxy.as_deref().map(parse).transpose()
    }

    /// Builds the TLS configuration.
    ///
    /// # Errors
    /// If a certificate or key is unusable.
    pub fn tls(&self) -> Result<ClientConfig, String> {
        let mut config = match &self.ca_pem {
            Some(pem) => Trust::also_pem(pem.as_bytes())
                .and_then(|trust| fleet_client_config(&trust))
                .map_err(|error| format!("--ca-file: {error}"))?,
            None => fleet_client_config(&Trust::Platform).map_err(|error| error.to_string())?,
        };
        if let Some(pem) = &self.identity_pem {
            present_certificate(&mut config, pem.as_bytes())
                .map_err(|error| format!("--client-cert: {error}"))?;
        }
        Ok(config)
    }

    /// Builds a transport to `base` that reads responses of up to `response_bytes_max`.
    ///
    /// # Errors
    /// If an option does not apply to `base`.
    pub fn transport(&self, base: BaseUrl, response_bytes_max: usize) -> Result<Transport, String> {
        let proxy = self.proxy()?.and_then(|url| url.to_string().parse().ok());
        if proxy.is_some() && !base.is_secure() {
            return Err(format!(
                "--proxy only tunnels https, and the target is {base}; use its https URL"
            ));
        }
        let settings = Settings {
            proxy,
            response_bytes_max,
            ..Settings::default()
        };
        let reserved: Vec<_> = self
            .dialect
            .signature_headers()
            .iter()
            .filter_map(|it| it.name().parse().ok())
            .collect();
        let id_names: Vec<_> = self
            .id_headers()?
            .into_iter()
            .map(|(name, _)| name)
            .collect();
        Transport::customized(
            base,
            &self.tls()?,
            settings,
            self.headers().map_err(|error| error.to_string())?,
            self.source_addresses.clone(),
        )
        .map(|it| it.rereading("--header", &self.header_sources, reserved, id_names))
        .map_err(|error| error.to_string())
    }

    /// The headers with a placeholder, which the transport does not send itself.
    pub fn id_headers(&self) -> Result<Vec<(HeaderName, String)>, String> {
        let headers =
            parse_headers("--header", &self.headers).map_err(|error| error.to_string())?;
        let headers = headers.iter().map(|(name, value)| {
            (
                name.clone(),
                String::from_utf8_lossy(value.as_bytes()).into_owned(),
            )
        });
        Ok(headers
            .filter(|(_, value)| has_placeholder(value))
            .collect())
    }

    fn headers(&self) -> Result<HeaderMap, HeaderError> {
        let all = parse_headers("--header", &self.headers)?;
        for name in self.dialect.signature_headers().iter().map(|it| it.name()) {
            if all.contains_key(name) {
                return Err(HeaderError::SetByAgent {
                    name: name.to_owned(),
                });
            }
        }
        let mut headers = without_placeholders(&all);
        if let Some(text) = &self.user_agent {
            let value = text.parse().map_err(|_| HeaderError::InvalidUserAgent)?;
            if !all.contains_key(USER_AGENT) {
                headers.insert(USER_AGENT, value);
            }
        }
        Ok(headers)
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").finish_non_exhaustive()
    }
}

/// Parses the values of a header option: `Name: value`, or `@FILE` with one header per line.
///
/// # Errors
/// If a file is unreadable or a header is invalid.
pub fn read_headers(option: &str, values: &[String]) -> Result<HeaderMap, String> {
    let sources = read_sources(option, values).map_err(|error| error.to_string())?;
    parse_headers(option, &header_lines(&sources)).map_err(|error| error.to_string())
}

/// The validated values of `--control-header`.
#[derive(Clone, Default)]
pub struct ControlHeaders {
    pub initial: HeaderMap,
    sources: Vec<HeaderSource>,
}

impl ControlHeaders {
    const OPTION: &str = "--control-header";

    /// See [`read_headers`].
    pub fn read(values: &[String]) -> Result<Self, String> {
        let sources = read_sources(Self::OPTION, values).map_err(|error| error.to_string())?;
        Ok(Self {
            initial: parse_headers(Self::OPTION, &header_lines(&sources))
                .map_err(|error| error.to_string())?,
            sources,
        })
    }

    /// Makes a new transport, which has the initial headers, reread their files.
    pub fn reread_by(&self, transport: Transport) -> Transport {
        transport.rereading(Self::OPTION, &self.sources, Vec::new(), Vec::new())
    }
}

fn read_sources(option: &str, values: &[String]) -> Result<Vec<HeaderSource>, FileError> {
    let sources = values.iter().map(|it| HeaderSource::read(option, it));
    sources.collect()
}

fn header_lines(sources: &[HeaderSource]) -> Vec<String> {
    sources.iter().flat_map(|it| it.lines.clone()).collect()
}

pub(crate) fn has_placeholder(text: &str) -> bool {
    text.contains(REQUEST_ID) || text.contains(TRACEPARENT)
}

/// The headers that are the same for every request.
pub(crate) fn without_placeholders(headers: &HeaderMap) -> HeaderMap {
    let fixed = headers
        .iter()
        .filter(|(_, value)| !has_placeholder(&String::from_utf8_lossy(value.as_bytes())));
    fixed
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// The first name in braces that is not a placeholder. JSON, a GUID and braces inside a password
/// are only text.
fn misspelt_placeholder(value: &str) -> Option<String> {
    let is_name_char = |it: char| it.is_ascii_alphabetic() || "_-. ".contains(it);
    value.match_indices('{').find_map(|(at, _)| {
        let before = &value[..at];
        let inner = &value[at + 1..];
        let after = inner.trim_start_matches(is_name_char);
        let name = &inner[..inner.len() - after.len()];
        let is_similar = ["request", "trace"]
            .iter()
            .any(|it| name.to_ascii_lowercase().contains(it));
        let Some(after) = after.strip_prefix('}') else {
            return (is_similar && !after.contains('}')).then(|| format!("{{{name}"));
        };
        let written = format!("{{{name}}}");
        if has_placeholder(&written) {
            return match before.chars().last()? {
                '$' => Some(format!("${written}")),
                '{' => Some(format!("{{{written}}}")),
                _ => None,
            };
        }
        let is_in_word =
            before.ends_with(char::is_alphanumeric) || after.starts_with(char::is_alphanumeric);
        (is_similar || (!is_in_word && PLACEHOLDER_NAME_BYTES.contains(&name.trim().len())))
            .then_some(written)
    })
}

/// Also registers the values as secrets.
pub(crate) fn parse_headers(option: &str, lines: &[String]) -> Result<HeaderMap, HeaderError> {
    let parse = |line: &str| -> Option<(HeaderName, HeaderValue)> {
        let (name, value) = line.split_once(':')?;
        Some((name.trim().parse().ok()?, value.trim().parse().ok()?))
    };

    let mut headers = HeaderMap::new();
    for (number, line) in (1..).zip(lines) {
        let (name, mut value) = parse(line).ok_or_else(|| HeaderError::Malformed {
            option: option.to_owned(),
            number,
        })?;
        if [CONNECTION, CONTENT_LENGTH, TRANSFER_ENCODING].contains(&name) {
            return Err(HeaderError::SetByClient {
                option: option.to_owned(),
                name,
            });
        }

        let text = String::from_utf8_lossy(value.as_bytes());
        if let Some(placeholder) = misspelt_placeholder(&text) {
            return Err(HeaderError::UnknownPlaceholder {
                option: option.to_owned(),
                name,
                placeholder,
            });
        }
        if has_placeholder(&text) && (option == ControlHeaders::OPTION || name == HOST) {
            return Err(HeaderError::PlaceholderNotAllowed {
                option: option.to_owned(),
                name,
            });
        }

        for part in text.split(REQUEST_ID).flat_map(|it| it.split(TRACEPARENT)) {
            crate::secrets::add_header(name.as_str(), part);
        }

        value.set_sensitive(true);
        headers
            .try_append(name, value)
            .map_err(|_| HeaderError::TooMany {
                option: option.to_owned(),
            })?;
    }
    Ok(headers)
}

/// Reads the TOML file that `--dialect` names.
///
/// # Errors
/// If it is unreadable or invalid; the message has the line number.
pub fn read_dialect(path: &Path) -> Result<Dialect, String> {
    let text = read_text("--dialect", path).map_err(|error| error.to_string())?;
    let at_line = |offset: Option<usize>, message: &str| {
        let line = SourceLine::at(&text, offset.unwrap_or(0));
        format!("--dialect {}: {}", path.display(), line.describe(message))
    };
    let file: DialectFile = toml::from_str(&text)
        .map_err(|error| at_line(error.span().map(|span| span.start), error.message()))?;
    Dialect::try_from(file)
        .inspect(crate::secrets::add_dialect)
        .map_err(|error| at_line(key_offset(&text, error.key()), &error.to_string()))
}

/// The position of a nested key in TOML text.
fn key_offset(text: &str, key: &[String]) -> Option<usize> {
    let document = toml::de::DeTable::parse(text).ok()?;
    let (last, tables) = key.split_last()?;
    let mut table = document.get_ref();
    for name in tables {
        table = table.get(name.as_str())?.get_ref().as_table()?;
    }
    let (name, _) = table.get_key_value(last.as_str())?;
    Some(name.span().start)
}

pub(crate) fn read_text(option: &str, path: &Path) -> Result<String, FileError> {
    let error = |problem| FileError::new(option, path, problem);
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
        .map_err(|cause| error(FileProblem::Unreadable(cause)))?;
    if bytes.len() > FILE_BYTES_MAX {
        return Err(error(FileProblem::TooLarge));
    }
    let text = std::str::from_utf8(&bytes).map_err(|_| error(FileProblem::NotUtf8))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_headers_are_rejected_without_their_value() {
        for line in [
            "hunter2",
            "X: hunter2\r\nY: z",
            "Content-Length: hunter2",
            "pbx-signature: hunter2",
        ] {
            let options = ClientOptions {
                headers: vec![line.to_owned()],
                ..ClientOptions::default()
            };
            let error = options.load().unwrap_err();
            assert!(
                error.starts_with("--header: ") && !error.contains("hunter2"),
                "{error}"
            );
        }
    }

    #[test]
    fn invalid_dialect_is_reported_with_its_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, line, cause) in [
            ("\n\nbase_path = 'x'", 3, "must begin with /"),
            ("\nsigned_string = '{path}'", 2, "add {method}"),
            (
                "[headers]\nContent-Digest = 'sha-256=:{body_sha256}:'",
                2,
                "must be base64",
            ),
            ("\nkey_encoding = 'b64'", 2, "base64, base64url"),
            (
                "\nfield_naming =\u{a0}'camelCase'",
                2,
                "U+00A0 (no-break space)",
            ),
            ("field_naming = 'camelCase\u{200b}'", 1, "zero-width space"),
            (
                "[success_statuses]\nsync = [200]\nenroll = [401]",
                3,
                "not a success",
            ),
            ("[fields.error]\ncode = 'a'\n\"x.y\" = 'b'", 3, "use one of"),
            ("[fields.sync_request]\n\nboot.entry = 'e'", 3, "in quotes"),
            (
                "\nfields.sync_request.leader = 'arch'",
                2,
                "both be at arch",
            ),
            (
                "[paths]\nsync = '/s'\nfield_naming = 'camelCase'",
                3,
                "unknown field",
            ),
        ] {
            std::fs::write(&file, text).unwrap();
            let error = read_dialect(file.path()).unwrap_err();
            assert!(
                error.contains(&format!(": line {line}: ")) && error.contains(cause),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn headers_are_read_from_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            &file,
            "\u{feff}# staging\r\nX-Key: a:b \r\n\r\nX-Key: c\r\n",
        )
        .unwrap();
        let headers = read_headers("--header", &[format!("@{}", file.path().display())]).unwrap();
        assert_eq!(
            headers.get_all("x-key").iter().collect::<Vec<_>>(),
            ["a:b", "c"]
        );
    }
}
