version: 2
updates:
  - package-ecosystem: cargo
    directories: [/, /e2e/testcontainers]
    schedule:
      interval: weekly
    groups:
      compatible:
        update-types: [minor, patch]
  - package-ecosystem: pip
    directories: [/e2e/*]
    schedule:
      interval: monthly
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
