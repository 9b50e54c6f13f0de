# Makes a release for a tag such as v1.2.3, which must be the version in Cargo.toml. The full run must pass first.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: write

jobs:
  test:
    uses: ./.github/workflows/parts.yml

  release:
    needs: test
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Install the toolchain
        run: |
          rustup toolchain install 1.100.1 --profile minimal \
            --target x86_64-unknown-linux-gnu,aarch64-unknown-linux-gnu,x86_64-apple-darwin,aarch64-apple-darwin
          rustup default 1.100.1
          python3 -m venv "$RUNNER_TEMP/zig"
          "$RUNNER_TEMP/zig/bin/pip" install --requirement deploy/release/requirements.txt
          echo "$RUNNER_TEMP/zig/bin" >>"$GITHUB_PATH"
      - name: Compare the tag with the version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid --package swarmctl | sed 's/.*[#@]//')"
      - name: Build
        run: deploy/release/build "$RUNNER_TEMP/release"
        env:
          SKEP_RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
      - name: Publish
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes "CHANGELOG.md has the changes." "$RUNNER_TEMP"/release/*
        env:
          GH_TOKEN: ${{ github.token }}
