# Save this as .gitlab-ci.yml. README.md names the variables that it needs.
default:
  image: debian:stable-slim
  before_script:
    - apt-get update -qq && apt-get install -y -qq --no-install-recommends buildah ca-certificates curl git
    - curl -fsSL "$SKEP_RELEASE_URL/install.sh" -o /tmp/install.sh && sh /tmp/install.sh

variables:
  BUILDAH_ISOLATION: chroot
  STORAGE_DRIVER: vfs
  PREVIEW: shop-pr-$CI_MERGE_REQUEST_IID

deploy:
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  environment: production
  # A second run waits, because the first one has the lock of the stack.
  resource_group: production
  script: swarmctl deploy --name shop --prune

preview:
  rules:
    - if: $CI_MERGE_REQUEST_IID
  environment:
    name: preview/$CI_MERGE_REQUEST_IID
    on_stop: stop-preview
  resource_group: preview-$CI_MERGE_REQUEST_IID
  script: swarmctl deploy --name "$PREVIEW" --expires 7d --prune -f compose.yaml -f compose.override.yaml -f compose.preview.yaml

# GitLab runs this when the merge request is merged or closed.
stop-preview:
  rules:
    - if: $CI_MERGE_REQUEST_IID
      when: manual
      allow_failure: true
  environment:
    name: preview/$CI_MERGE_REQUEST_IID
    action: stop
  resource_group: preview-$CI_MERGE_REQUEST_IID
  variables:
    GIT_STRATEGY: none
  script: swarmctl stack expire "$PREVIEW"
