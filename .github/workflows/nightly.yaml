# Runs the checks that are too slow for CI (docs/RELIABILITY.md).
name: Nightly

on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: nightly

jobs:
  nightly:
    # The suites need root on Debian 12 with systemd, and take longer than a hosted runner allows. The runner needs the
    # programs that docs/RELIABILITY.md lists.
    runs-on: [self-hosted, linux]
    timeout-minutes: 1200
    env:
      SPIRE_SERVER_BIN: ${{ vars.SPIRE_SERVER_BIN }}
      SPIRE_AGENT_BIN: ${{ vars.SPIRE_AGENT_BIN }}
    steps:
      - uses: actions/checkout@11d5960a326750d5838078e36cf38b85af677262 # v4.4.0
        with:
          persist-credentials: false
          # The `upgrade` suite builds the baseline's commit.
          fetch-depth: 0
      - name: Install Rust
        run: rustup toolchain install 1.95 --profile minimal && rustup default 1.95
      - run: make nightly
      - name: Show the table
        if: always()
        run: cat target/nightly/results.md >>"$GITHUB_STEP_SUMMARY"
      - uses: actions/upload-artifact@ea165f8d65b6e75b540449e92b4886f43607fa02 # v4.6.2
        if: always()
        with:
          name: logs
          path: |
            target/nightly
            target/fuzz/runs/*/crash-*
          retention-days: 14
