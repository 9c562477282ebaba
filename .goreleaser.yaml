# Use "make release", which sets VERSION, collects the license texts and moves the results into dist/.
version: 2
project_name: lifecycle
dist: dist/staging/goreleaser

# Every build is a snapshot to GoReleaser, so that it needs no tag and publishes nothing.
snapshot:
  version_template: "{{ .Env.VERSION }}"
release:
  disable: true

builds:
  - &program
    id: ncnctl
    binary: ncnctl
    main: ./cmd/ncnctl
    # Keep this list on one line: the Makefile reads it, and .ci/release replaces it with PLATFORMS.
    targets: [linux_amd64, linux_arm64, darwin_arm64]
    env: [CGO_ENABLED=0]
    flags: [-trimpath]
    ldflags: ["-s -w -X github.com/ncnkit/lifecycle/cmd/internal/buildinfo.release={{ .Version }}"]
  - <<: *program
    id: lab
    binary: lab
    main: ./cmd/lab
  - <<: *program
    id: lifecycle-server
    binary: lifecycle-server
    main: ./cmd/lifecycle-server

archives:
  - name_template: "{{ .ProjectName }}_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    formats: [tar.gz]
    wrap_in_directory: true
    builds_info: {owner: root, group: root, mode: 0755}
    files:
      - {src: "{README,CHANGELOG,SECURITY,CONTRIBUTING}.md", info: &text {owner: root, group: root, mode: 0644}}
      - {src: LICENSE, info: *text}
      - {src: dist/staging/THIRD_PARTY_LICENSES, strip_parent: true, info: *text}
      - {src: docs, info: *text}
      - {src: ncn/internal/unsaved/disposable.txt, info: *text} # the docs link to this list of erased paths
      - {src: "internal/test/clustertest/{reinstall,common,guest}.sh", info: *text} # the recipe for an FAI image
      - {src: "internal/test/clustertest/{kernel-parameters,containerd.toml}", info: *text}
      - {src: internal/test/clustertest/reinstall-etc, info: *text}
      - {src: "examples/{reboot,repair,upgrade}/main*.go", info: *text} # the programs that the SDK guides explain
      - {src: "examples/{kubeadm,nightly,patch-run}/site.yaml", info: *text}
      - {src: "examples/patch-run/{README.md,freezes,haproxy.cfg}", info: *text}
      - {src: "examples/patch-run/{alertmanager-hook,haproxy-pool,no-freeze}", info: {owner: root, group: root, mode: 0755}}
      - {src: "cmd/{ncnctl,lifecycle-server}/deploy/*", dst: deploy, strip_parent: true, info: *text}
      - {src: "ncn/podrun/*.yaml", dst: deploy, strip_parent: true, info: *text}
      - {src: "kube/kubeclient/*.yaml", dst: deploy, strip_parent: true, info: *text}

checksum:
  name_template: SHA256SUMS
