# Commands for the root of a clone. `make demo` and `make test` need only Go and bash. `make race` and `make test-all`
# also need a C compiler, for the race detector. The other targets install their own tools.

SHELL = /bin/bash
.SHELLFLAGS = -o pipefail -c
GO ?= go

# With TESTFLAGS=, itest, vm, cluster and reinstall print only the tests that fail, so that the end of a log has the reason.
TESTFLAGS ?= -v

# Optional: a directory with third-party dumps of a real system in data/. Without it, their tests are skipped.
export LIFECYCLE_SHARED

# The compiler and the quick tests need a fifth less CPU with rarer collections. Some long tests bound their memory.
demo test race mutants schedules: export GOGC ?= 400

.PHONY: demo page test race test-all release proxy rehearsal newest-kubernetes api seeds mutants schedules sim itest vm vm-mutants cluster reinstall fmt lint tidy tidy-check bench fuzz

## demo: upgrade all nodes of a simulated cluster, kill ncnctl halfway, continue, and verify
demo:
	@bash examples/demo.sh

## page: follow an upgrade of the lab in a browser
page:
	@bash examples/server/page.sh

## test: the quick tests: sampled kill points, small fleets, no race detector
# Many tests wait for servers on loopback, so two packages run on each processor.
PACKAGES_AT_ONCE ?= $(shell echo $$(( 2 * $$(getconf _NPROCESSORS_ONLN) )))
test:
	$(GO) test -short -vet=off -p $(PACKAGES_AT_ONCE) -timeout 20m ./examples/... ./...

## race: the quick tests with the race detector, for the packages that start goroutines
HAS_GOROUTINES = grep -qsE '^[[:space:]]*go [A-Za-z]|\.Go\(|AfterFunc\(' --exclude='*_test.go'
# Kill points and seeds repeat the goroutines of other tests many times, so test-all has them.
race:
	$(GO) test -short -race -vet=off -p $(PACKAGES_AT_ONCE) -timeout 20m -skip 'KillEnumeration|KilledAnywhere|UpgradeKilled|TestSeeds|TestFleets' \
		$$($(GO) list -f '{{.Dir}}' ./examples/... ./... | while read -r dir; do ! $(HAS_GOROUTINES) "$$dir"/*.go || echo "$$dir"; done)

## test-all: all unit, conformance and example tests, with the race detector and in random order
test-all:
	$(GO) test -race -shuffle=on -timeout 60m ./...
	cd examples && $(GO) test -race -shuffle=on -timeout 60m ./...

## release: static, stripped ncnctl and server binaries in dist/, with SHA256SUMS
VERSION ?= 0.1.0
ARCHS ?= amd64 arm64
RELEASE_LDFLAGS = -s -w -X github.com/ncnkit/lifecycle/examples/internal/buildinfo.release=$(VERSION)
release:
	rm -rf dist && mkdir dist
	for arch in $(ARCHS); do for program in ncnctl server; do \
		CGO_ENABLED=0 GOOS=linux GOARCH=$$arch $(GO) -C examples build -trimpath -ldflags '$(RELEASE_LDFLAGS)' \
			-o "../dist/$${program}_$(VERSION)_linux_$$arch" ./$$program || exit 1; \
	done; done
	cd dist && $(if $(shell command -v sha256sum),sha256sum,shasum -a 256) *_linux_* | tee SHA256SUMS

## proxy: publish the checkout into a local module proxy, and print the environment that uses it: eval "$(make proxy DIR=...)"
proxy:
	@bash internal/test/releasetest/publish.sh '$(DIR)'

## rehearsal: go get, the README's programs and go install, through such a proxy
rehearsal:
	$(GO) test -count=1 -timeout 30m ./internal/test/releasetest -compile

## newest-kubernetes: the clients of Kubernetes and etcd and their fakes with the newest libraries; all other tests use the oldest supported ones
newest-kubernetes:
	bash .ci/newest-kubernetes

## api: rewrite api.txt, the listing of the public API, and print its size for each package
api:
	@$(GO) test ./internal/test/apitest -run TestListingIsCurrent -update
	@cut -d, -f1 api.txt | cut -d' ' -f2 | uniq -c | awk '{ print; total += $$1 } END { printf "%7d total\n", total }'

## seeds: the rows of the documents that the server replaces: which work, which differ on purpose, and which are missing
seeds:
	@cd examples && $(GO) test -count=1 -v -run 'TestSeeds$$' ./server/api -seeds | grep -vE '^(===|---|PASS)'

## mutants: every known bug, put back, is caught by the invariant that its row names
mutants:
	dir=$$(mktemp -d) && trap 'rm -rf "$$dir"' EXIT && overlay=$$(bash internal/test/mutant/overlay.sh "$$dir") && \
		$(GO) test -count=1 -timeout 30m -overlay "$$overlay" -tags mutant -run 'Mutant|Museum|EveryBug' \
		./internal/test/mutant ./journal ./internal/scheduler ./internal/test/sim

## schedules: the first SEEDS seeds of the simulator: single nodes, fleets, upgrades, and sequences of recoveries
SEEDS ?= 1000
schedules:
	$(GO) test -count=1 -timeout 30m ./internal/test/sim -v -run 'TestSeeds|TestReplay' -sim.seeds=$(SEEDS) -sim.replays=$$(( $(SEEDS) / 2 )) $(if $(SEED),-sim.seed=$(SEED)) | grep -vE '^ *(===|--- PASS)'
	$(GO) test -count=1 -timeout 30m ./internal/test/sim -v -run TestFleets -sim.fleets=$$(( $(SEEDS) / 5 )) | grep -vE '^ *(===|--- PASS)'
	$(GO) test -count=1 -timeout 30m ./internal/test/sim -v -run TestUpgrades -sim.upgrades=$$(( $(SEEDS) / 5 )) | grep -vE '^ *(===|--- PASS)'
	$(GO) test -count=1 -timeout 30m ./internal/test/sim -v -run 'TestRecovery$$' -sim.recoveries=$$(( $(SEEDS) * 2 )) | grep -vE '^ *(===|--- PASS)'

## sim: mutants and schedules, every kill point, large fleets, upgrades of whole labs, and a boot storm, without the race detector
sim: mutants schedules
	$(GO) test -count=1 -timeout 30m -run 'Kill|Fleet' -v ./ncn | grep -E '^(ok|FAIL|---|panic)|points|time'
	cd examples && $(GO) test -count=1 -timeout 30m ./ncnctl -run TestAdviceBringsTheNodeBack -all-steps
	cd examples && $(GO) test -count=1 -timeout 30m -run 'TestKill|TestDayOne' -v ./ncnctl -kills 30 -upgrades | grep -vE '^=== (RUN|PAUSE|CONT)'
	$(GO) test -count=1 ./internal/scheduler -run TestDecide -decide-runs=20000
	$(GO) test -count=1 -timeout 30m -v -run 'Killed|Thousand' ./crus | grep -E '^(ok|FAIL|---|panic)|points|heap'
	$(GO) test -count=1 -v -run TestStorm ./bootsrv | grep -E '^(ok|FAIL|---|panic)|booted'
	$(GO) test -count=1 -v -run TestDrainOfManyNodesAtOnce ./kube/kubeclient | grep -E '^(ok|FAIL|---|panic)|goroutines'

## itest: the programs against the lab, and the clients against real servers (without some tests: SKIP=TestCeph)
SKIP =
itest:
	cd examples && $(GO) test -count=1 -timeout 30m -p $(PACKAGES_AT_ONCE) -skip '$(SKIP)' ./...
	$(GO) test -count=1 -run 'Agree|StorageScripts|RestoreKilledBefore' ./fakes/fakessh ./ncn/internal/files # in a real shell
	bash internal/test/itest/install.sh
	cd examples && $(GO) test -count=1 -timeout 30m $(TESTFLAGS) -run 'Redocly|GeneratedClientSends|Chromium|OpensThePage' ./server/api -clients | grep -vE '^=== (RUN|PAUSE|CONT)'
	cd internal/test/itest && $(GO) test -count=1 -timeout 40m $(TESTFLAGS) -skip '$(SKIP)' ./... | grep -vE '^=== (RUN|PAUSE|CONT|NAME)'

## vm: rebuild virtual nodes with real disks, BMC and network boot; needs root on Debian, and no KVM (one scene: SCENE=TestWorker/a_rebuild)
SCENE ?= .
vm:
	bash internal/test/vmtest/images.sh
	cd internal/test/vmtest && $(GO) test -count=1 -timeout 60m $(TESTFLAGS) -run '$(SCENE)' ./... | grep -vE '^=== (RUN|PAUSE|CONT)'

## vm-mutants: known bugs that only real disks show, put back: each makes a scene of `make vm` fail
vm-mutants:
	bash internal/test/vmtest/images.sh
	dir=$$(mktemp -d) && trap 'rm -rf "$$dir"' EXIT && overlay=$$(bash internal/test/mutant/overlay.sh "$$dir") && \
		cd internal/test/vmtest && $(GO) test -count=1 -timeout 60m -overlay "$$overlay" -tags mutant -run TestMutants -v ./...

## cluster: ncnctl reboots two guests of stock software under a real control plane; needs root on Debian 12 and micromamba (one scene: SCENE=TestCluster/script)
## reinstall: ncnctl reinstalls such a guest with Debian's FAI, and joins it with kubeadm; needs the same (one scene: SCENE=TestReinstall/rebuild)
cluster reinstall:
	images=$$(bash internal/test/clustertest/$@.sh) && dir=$$(mktemp -d) && trap 'rm -rf "$$dir"' EXIT && \
		$(GO) -C examples build -o "$$dir" ./ncnctl && \
		$(GO) test -count=1 -timeout 120m $(TESTFLAGS) -run '$(SCENE)' \
		-exec 'setpriv --pdeathsig KILL unshare --net --pid --mount-proc --kill-child env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin TMPDIR='"$$dir" \
		./internal/test/clustertest -images "$$images" -ncnctl "$$dir/ncnctl" | grep --line-buffered -vE '^=== (RUN|PAUSE|CONT)'

## fmt: sort imports, and wrap code at 120 columns
fmt:
	bash .ci/golangci fmt

## lint: everything that reads the code without running it
lint: tidy-check
	GOOS=darwin GOARCH=arm64 CGO_ENABLED=0 $(GO) vet . ./journal ./bootsrv ./ncn/sshrun # the packages with code of their own for each system
	bash .ci/golangci # also runs go vet
	bash .ci/govulncheck

## tidy: go mod tidy, for the root and the nested modules
tidy:
	bash .ci/tidy

tidy-check:
	bash .ci/tidy --check

## bench: figures, told and not judged; docs/benchmarks.md has the latest ones
ROUNDS ?= 3
BOOTING ?= 100000
bench:
	bash internal/test/itest/install.sh
	bash internal/test/bench/install.sh
	cd internal/test/bench && $(GO) test -count=1 -v . -timeout 60m -bench.rounds=$(ROUNDS) | grep -E 'drain of|backup of|sweep of|SKIP|FAIL|panic'
	cd internal/test/bench && PATH=$$PATH:/usr/sbin $(GO) test -count=1 -v ./boot -timeout 60m -bench.rounds=$(ROUNDS) -boot.many=$(BOOTING) | grep -E 'bootsrv:|SKIP|FAIL|panic'
	cd internal/test/itest && $(GO) test -count=1 -v -run TestEtcdJournalCost -timeout 60m -journal.hosts=10000 . | grep -E 'etcd journal|FAIL|panic'
	cd internal/test/itest && $(GO) test -count=1 -v -run TestControllers/takeovers -timeout 30m -controllers.expire . | grep -E 'takeovers with|FAIL|panic'
	cd internal/test/itest && $(GO) test -count=1 -v -run TestSlurmRebootCost -timeout 60m -slurm.rounds=$(ROUNDS) . | grep -E 'slurm reboot|FAIL|panic'
	$(GO) test -count=1 -cpu 1 -v -run TestSpeed ./internal/test/sim -sim.seeds=1000 | grep rebuilds
	$(GO) test -count=1 -v -run TestStorm ./ncn/netboot -storm.nodes=500 | grep -E 'netboot:|FAIL|panic'
	$(GO) test -count=1 -v -run 'TestFleet' ./ncn | grep -E 'time'
	$(GO) test -count=1 -v -run 'TestRolloutLarge' ./internal/scheduler | grep makespan
	$(GO) test -count=1 -v -run 'TestCost|TestTenThousand' ./crus | grep -E 'makespan|heap'
	$(GO) test -run '^$$' -bench . -benchtime 1s ./journal ./internal/test/scaletest
	cd examples && $(GO) test -p 1 -run '^$$' -bench AgedJournal -benchtime 20x ./server ./ncnctl
	$(GO) test -count=1 -v -run TestUpgradeOf26Nodes ./internal/test/scaletest | grep -E 'own time|FAIL|panic'
	$(GO) test -count=1 -v -run TestRebuildOfAThousandWorkers ./internal/test/scaletest -timeout 60m -scale.large | grep -E 'per host|FAIL|panic'

## fuzz: every fuzz target for a while (FUZZTIME=30s)
FUZZTIME ?= 30s
fuzz:
	@for p in $$($(GO) list ./...); do for f in $$($(GO) test -list '^Fuzz' $$p | grep '^Fuzz'); do \
		echo "== $$p $$f"; $(GO) test -run '^$$' -fuzz "^$$f$$" -fuzztime $(FUZZTIME) -fuzzminimizetime 10x $$p || exit 1; done; done
