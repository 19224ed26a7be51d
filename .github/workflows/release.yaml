# Runs packaging/release on x86-64 and arm64. A tag vVERSION also runs all tests, and publishes the files.
#
# With the repository's variable IMAGE (HOST/PATH), the tag also pushes the image there. The secrets REGISTRY_USER and
# REGISTRY_PASSWORD log in; without them, the workflow's own token does.
name: release

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

env:
  RUSTUP_TOOLCHAIN: "1.95"
  IMAGE: ${{ vars.IMAGE }}

jobs:
  test:
    if: github.ref_type == 'tag'
    strategy:
      matrix:
        mode: ["", long]
    uses: ./.github/workflows/test.yaml
    with:
      mode: ${{ matrix.mode }}

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo install --locked cargo-deny
      - run: cargo deny check advisories

  build:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component llvm-tools
      - run: packaging/release --output dist --image "${IMAGE:-localhost/urd}"
      - name: Run the image with Docker's defaults
        run: |
          image=$(docker load --input dist/*.oci.tar | sed -n 's/^Loaded image: //p' | tail -n 1)
          docker run --detach --name urd "$image"
          docker exec urd etcdctl --dial-timeout=30s --command-timeout=30s put key value
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.runner }}
          path: dist
          if-no-files-found: error

  publish:
    if: github.ref_type == 'tag'
    needs: [test, advisories, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/download-artifact@v5
        with:
          path: built
      - name: Check the files and the tag
        run: |
          mkdir dist
          for directory in built/*; do
            (cd "$directory" && sha256sum --check SHA256SUMS)
            cp "$directory"/urd* dist
          done
          test -f "dist/urd-${GITHUB_REF_NAME#v}.tgz" || { echo "$GITHUB_REF_NAME is not the version of Cargo.toml"; exit 1; }
          cd dist
          sha256sum urd* > SHA256SUMS
      - name: Push the image
        if: env.IMAGE != ''
        env:
          REGISTRY_USER: ${{ secrets.REGISTRY_USER || github.actor }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD || github.token }}
        run: |
          version=${GITHUB_REF_NAME#v}
          docker login --username "$REGISTRY_USER" --password-stdin "${IMAGE%%/*}" <<< "$REGISTRY_PASSWORD"
          for architecture in amd64 arm64; do
            skopeo copy "oci-archive:dist/urd-$version-linux-$architecture.oci.tar:$version" "docker://$IMAGE:$version-$architecture"
          done
          docker buildx imagetools create --tag "$IMAGE:$version" "$IMAGE:$version-amd64" "$IMAGE:$version-arm64"
      - name: Publish the files
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --verify-tag --generate-notes
