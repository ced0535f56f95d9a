name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  gate:
    uses: ./.github/workflows/ci.yml

  packages:
    needs: gate
    permissions:
      contents: write
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag names the version in Cargo.toml
        run: grep --line-regexp --fixed-strings "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Check that the version has notes
        run: test -f "docs/releases/${GITHUB_REF_NAME#v}.md"
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v6
        with:
          node-version: "26"
      - run: rustup default 1.100
      - run: scripts/package
      - run: |
          notes="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/docs/releases/${GITHUB_REF_NAME#v}.md"
          gh release create "$GITHUB_REF_NAME" target/package/* --verify-tag --notes "[Changes and upgrade steps]($notes)"
        env:
          GH_TOKEN: ${{ github.token }}
