//! The Manager's database, as Postfix and Dovecot connect to it.

use protocol::checkin::snapshot::{MailDatabase, PlaintextSecret};
use serde::Serialize;

use crate::checkin::probe::Probe;
use crate::checkin::render::RenderError;
use crate::checkin::task::File;
use crate::checkin::values::{name, one_of, plain, printable};

const MYSQL_PORT: u16 = 3306;
const POSTGRESQL_PORT: u16 = 5432;

/// Validated database settings.
#[derive(Serialize)]
pub(super) struct Database {
    /// The driver's name in both Postfix and Dovecot.
    pub(super) driver: &'static str,
    /// The host and port of a server that is reached over TCP.
    server: Option<(String, u16)>,
    /// The local server's socket.
    socket: &'static str,
    name: String,
}

/// The dialect's name for the helper, which treats anything but `mysql` as PostgreSQL.
pub(super) fn dialect(database: &MailDatabase) -> &str {
    match database.dialect.as_str() {
        "mariadb" => "mysql",
        other => other,
    }
}

impl Database {
    pub(super) fn read(database: &MailDatabase) -> Result<Self, RenderError> {
        let field = |key_name: &str| format!("mail.db.{key_name}");
        let dialect = one_of(
            || field("dialect"),
            dialect(database),
            &["postgres", "mysql"],
            "database type (postgres, mysql or mariadb)",
        )?;
        let (driver, default_port, socket) = match dialect {
            "mysql" => ("mysql", MYSQL_PORT, "/var/run/mysqld/mysqld.sock"),
            _ => ("pgsql", POSTGRESQL_PORT, "/var/run/postgresql"),
        };
        let server = database.host.as_deref().filter(|host| !host.is_empty());
        let server = server
            .map(|host| name(|| field("host"), host))
            .transpose()?;
        Ok(Self {
            driver,
            server: server.map(|server| (server, database.port.unwrap_or(default_port))),
            socket,
            name: plain(
                || field("database"),
                database.database.as_deref().unwrap_or_default(),
            )?,
        })
    }
}

/// Postfix's SQL lookup tables.
pub(super) struct SqlTables<'a> {
    pub(super) database: Database,
    user: String,
    password: Option<&'a PlaintextSecret>,
}

impl<'a> SqlTables<'a> {
    pub(super) fn new(
        database: &MailDatabase,
        password: Option<&'a PlaintextSecret>,
    ) -> Result<Self, RenderError> {
        if let Some(password) = password {
            printable(|| "MAIL_POSTFIX_DB_PASSWORD".to_owned(), &password.0)?;
        }
        Ok(Self {
            database: Database::read(database)?,
            user: plain(|| "mail.db.postfixUser".to_owned(), &database.postfix_user)?,
            password,
        })
    }

    /// A table's configuration without the password.
    fn configuration(&self, query: &str) -> String {
        let Database {
            server,
            socket,
            name,
            ..
        } = &self.database;
        let hosts = match server {
            Some((server, port)) => format!("{server}:{port}"),
            None => format!("unix:{socket}"),
        };
        let user = &self.user;
        format!("hosts = {hosts}\ndbname = {name}\nuser = {user}\nquery = {query}\n")
    }

    /// PostgreSQL keeps waiting for a lock after its client has gone, so the server must end the
    /// query. `postmap` tries twice, which fits into the probes' deadline. MariaDB notices a closed
    /// connection.
    pub(super) fn probe(&self, query: &str) -> Probe {
        let limit = match self.database.driver {
            "pgsql" => "SET LOCAL statement_timeout = '3s'; ",
            _ => "",
        };
        Probe::SqlLookup {
            driver: self.database.driver.to_owned(),
            table: self.configuration(&format!("{limit}{query}")),
        }
    }

    pub(super) fn file(&self, path: &str, query: &str) -> File {
        let mut content = self.configuration(query);
        content.extend(self.password.map(|it| format!("password = {}\n", it.0)));
        File {
            mode: 0o640,
            owner: "root:postfix",
            ..File::world_readable(path, content)
        }
    }
}
