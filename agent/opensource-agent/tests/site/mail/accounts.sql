-- The views of a Manager without forwarding, for PostgreSQL and MariaDB. One message fills the mailbox of `fwd`.
CREATE TABLE accounts (id varchar(9), address varchar(99), quota_bytes bigint);
INSERT INTO accounts VALUES
  ('a1', 'ann@example.com', 1000000000), ('b2', 'bob@example.com', 1000000000),
  ('c3', 'copy@example.com', 1000000000), ('f4', 'fwd@example.com', 1);
CREATE VIEW mail_accounts_v AS
  SELECT address, '{PLAIN}secret' AS password, true AS can_send, CONCAT('/var/vmail/', id) AS home, quota_bytes FROM accounts;
CREATE VIEW mail_senders_v AS SELECT address AS sender, address AS login FROM accounts;
CREATE VIEW mail_recipients_v AS SELECT address AS recipient FROM accounts;
GRANT SELECT ON mail_accounts_v TO mail_dovecot;
GRANT SELECT ON mail_senders_v TO mail_postfix;
GRANT SELECT ON mail_recipients_v TO mail_postfix;
