# Tests each pull request, and each push to main.
name: changes
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/parts.yml
    with:
      base: ${{ github.event.pull_request.base.sha || github.event.before }}
