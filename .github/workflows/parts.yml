# Runs parts of .ci/run, each on a machine of its own. The other workflows call this one.
name: parts
on:
  workflow_call:
    inputs:
      base:
        description: The ordinary parts run, and the variants that have changed since this commit. Without it, the full run.
        type: string
        default: ""
permissions:
  contents: read

jobs:
  choose:
    runs-on: ubuntu-latest
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - id: list
        shell: bash
        env:
          BASE: ${{ inputs.base }}
        run: |
          if [ -z "$BASE" ]; then
            .ci/run --list
          else
            .ci/run --list | awk '$2 == "always"'
            # After a forced push, the base may be gone.
            { .ci/run --needed "$BASE" || .ci/run --list; } | awk '$2 == "variant"'
          fi | jq --raw-input --null-input --raw-output '"parts=\([inputs | split(" ")[0]])"' >>"$GITHUB_OUTPUT"

  part:
    needs: choose
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.choose.outputs.parts) }}
    # The tests need Debian, loop devices and cgroups. Their overlay mounts cannot lie on the container's own overlay.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --cgroupns host
      volumes: ["/dev:/dev", "/mnt/skep:/srv", "/tmp"]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - name: Install the tools
        run: |
          apt-get update -qq
          apt-get install -y -qq python3-venv
          rustup component add clippy rustfmt
          git config --global --add safe.directory '*'
      - run: .ci/run "$PART"
        env:
          PART: ${{ matrix.part }}
          SKEP_CI_FULL: ${{ inputs.base == '' && '1' || '' }}
          CARGO_INCREMENTAL: "0"
