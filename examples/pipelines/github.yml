# Save this as .github/workflows/deploy.yml. README.md names the variables that it needs.
name: deploy
on:
  push:
    branches: [main]
  pull_request:
    types: [opened, reopened, synchronize, closed]
permissions:
  contents: read
# A second run waits, because the first one has the lock of the stack.
concurrency: deploy-${{ github.event.number || 'main' }}

jobs:
  deploy:
    # The pull requests of forks get no secrets.
    if: ${{ !github.event.pull_request.head.repo.fork }}
    runs-on: ubuntu-latest
    env:
      PREVIEW: shop-pr-${{ github.event.number }}
    steps:
      - uses: actions/checkout@v4
      - name: Install swarmctl
        run: curl -fsSL "$SKEP_RELEASE_URL/install.sh" -o /tmp/install.sh && sh /tmp/install.sh
        env:
          SKEP_RELEASE_URL: ${{ vars.SKEP_RELEASE_URL }}
      - name: Deploy
        if: github.event_name == 'push'
        run: swarmctl deploy --name shop --prune
        env:
          SWARM_KEY: ${{ secrets.SWARM_KEY_PRODUCTION }}
      - name: Deploy the preview
        if: github.event_name == 'pull_request' && github.event.action != 'closed'
        run: swarmctl deploy --name "$PREVIEW" --expires 7d --prune -f compose.yaml -f compose.override.yaml -f compose.preview.yaml
        env:
          SWARM_KEY: ${{ secrets.SWARM_KEY_PREVIEW }}
      # GitHub runs nothing for a pull request that closes with a conflict. Its preview expires instead.
      - name: Remove the preview
        if: github.event.action == 'closed'
        run: swarmctl stack expire "$PREVIEW"
        env:
          SWARM_KEY: ${{ secrets.SWARM_KEY_PREVIEW }}
