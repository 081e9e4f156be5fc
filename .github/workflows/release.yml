# A tag vVERSION makes a release: ./release builds it, and this signs and publishes it: the image and the charts in the registry
# of this forge, the rest as files of the release. This workflow is linted, but has never run on GitHub.
name: release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  actions: read # the program for macOS
  contents: write # the release and its files
  packages: write # the image and the charts
  id-token: write # signatures without a key that somebody keeps

concurrency: release

env:
  # People who build the release again need the same one.
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  # Only a Mac has the frameworks that the program is linked with.
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    permissions:
      contents: read
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
      - name: Build and try the program
        env:
          CARGO_PROFILE_RELEASE_STRIP: symbols
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
          owner="$(tr '[:upper:]' '[:lower:]' <<<"$GITHUB_REPOSITORY_OWNER")"
          SEALANE_RELEASE_IMAGE="ghcr.io/$owner/sealane:${GITHUB_REF_NAME#v}" cargo build --release --locked -p sealane
          packaging/try-cli target/release/sealane
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with:
          name: macos
          path: target/release/sealane

  release:
    needs: macos
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@df4cb1c069e1874edd31b4311f1884172cec0e10 # v6.0.3
        with:
          fetch-depth: 0 # the notes are made from the history
      - uses: sigstore/cosign-installer@7e8b541eb2e61bf99390e1afd4be13a184e9ebc5 # v3.10.1
      - name: Names
        run: |
          echo "VERSION=${GITHUB_REF_NAME#v}" >>"$GITHUB_ENV"
          echo "REGISTRY=ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" >>"$GITHUB_ENV"
      - name: Build and test
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --component clippy --no-self-update
          ./release "$VERSION" --registry "$REGISTRY"
      - name: Add the program for macOS
        env:
          GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          files="$RUNNER_TEMP/macos" archive="sealane-$VERSION-darwin-arm64.tar.gz"
          gh run download "$GITHUB_RUN_ID" --name macos --dir "$files"
          chmod +x "$files/sealane"
          cp LICENSE THIRD-PARTY-NOTICES "$files"
          SOURCE_DATE_EPOCH="$(git log -1 --format=%ct)" \
            packaging/archive "target/dist/$VERSION/$archive" "$files" LICENSE THIRD-PARTY-NOTICES sealane
          cd "target/dist/$VERSION"
          sha256sum "$archive" >>SHA256SUMS
      - name: Publish the image and the charts
        env:
          TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          cd "target/dist/$VERSION"
          for login in "skopeo login" "helm registry login" "cosign login"; do
            $login --username "$GITHUB_ACTOR" --password-stdin ghcr.io <<<"$TOKEN"
          done
          # The charts name the image by its digest, which must not change on the way.
          skopeo copy --all --preserve-digests --digestfile "$RUNNER_TEMP/digest" \
            "oci-archive:sealane-$VERSION.oci.tar" "docker://$REGISTRY/sealane:$VERSION"
          digest="$(cat "$RUNNER_TEMP/digest")"
          tar -xOf "sealane-cluster-$VERSION.tgz" sealane-cluster/Chart.yaml | grep -F "$REGISTRY/sealane@$digest"
          cosign sign --yes "$REGISTRY/sealane@$digest"
          for chart in sealane-*-"$VERSION".tgz; do helm push "$chart" "oci://$REGISTRY/charts"; done
      - name: Publish the files
        env:
          GH_TOKEN: ${{ secrets.GITHUB_TOKEN }}
        run: |
          cd "target/dist/$VERSION"
          # The checksums are of all files, so that one signature is enough.
          cosign sign-blob --yes --bundle SHA256SUMS.sigstore.json SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "Sealane $VERSION" --notes-file notes.md \
            --prerelease=${{ contains(github.ref_name, '-') }} ./*
