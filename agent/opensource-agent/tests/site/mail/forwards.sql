-- The migration that adds forwarding.
CREATE TABLE forwards (source varchar(99), destination varchar(99));
INSERT INTO forwards VALUES
  ('fwd@example.com', 'far@example.net'),
  ('copy@example.com', 'far@example.net'), ('copy@example.com', 'copy@example.com');
CREATE VIEW mail_forwards_v AS SELECT source, destination FROM forwards;
GRANT SELECT ON mail_forwards_v TO mail_postfix;
