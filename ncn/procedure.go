package ncn

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

// needs is a set of transports and facts.
type needs uint

const (
	// Transports of the site.
	viaExec needs = 1 << iota
	viaPower
	viaBSS
	viaKube
	viaBackups
	viaEtcd

	// Optional transports: see optional.
	mayCFS
	mayCPS
	mayChecks

	// Facts that planning reads. Below, each is combined with the transports through which it is read.
	factMachine
	factDisks
	factBoot
	factNewBackup
	factOldBackup
	factNode
	factPods
	factReturn
	factPast
	factServices
	factDocs
	factQuorum
	factPromotion
)

const (
	machine   = factMachine | viaExec                      // the machine that answers
	disks     = factDisks | machine                        // which disks are erased
	nextBoot  = factBoot | viaBSS | viaPower | viaExec     // what the node boots
	newBackup = factNewBackup | viaBackups | viaExec       // where the files go
	oldBackup = factOldBackup | viaBackups | viaExec       // which backup is restored
	inKube    = factNode | viaKube                         // what the node has in Kubernetes
	pods      = factPods | inKube                          // which pods must go
	returns   = factReturn | inKube                        // what must come back to the node in Kubernetes
	atWork    = viaKube | mayCFS | mayCPS                  // the services on the node
	coverage  = factServices | returns | viaExec | atWork  // which images and projections the other workers must take over
	earlier   = factPast | viaKube                         // what earlier runs saw of the node in Kubernetes
	quorum    = factQuorum | viaEtcd | viaBSS | viaKube    // the node's member of etcd, and the other masters
	promotion = factPromotion | viaBSS | viaExec | viaKube // the node may be the first master: another is promoted
)

func (n needs) has(all needs) bool { return n&all == all }

// optional are the transports that a plan does without if the site lacks them.
const optional = mayCFS | mayCPS | mayChecks

// transports returns the transports in n, by name.
func (n needs) transports(s *Site) []transport {
	var all []transport
	for _, t := range []struct {
		needs
		transport
	}{
		{viaExec, transport{"Exec", s.Exec}},
		{viaPower, transport{"Power", s.Power}},
		{viaBSS, transport{"BSS", s.BSS}},
		{viaBackups, transport{"Backups", s.Backups}},
		{viaKube, transport{"Kube", s.Kube}},
		{viaEtcd, transport{"Etcd", s.Etcd}},
		{mayCFS, transport{"CFS", s.CFS}},
		{mayCPS, transport{"CPS", s.CPS}},
		{mayChecks, transport{"Checks", s.Checks}},
	} {
		if n.has(t.needs) {
			all = append(all, t.transport)
		}
	}
	return all
}

// part is one or several steps of a plan, with their needs.
type part struct {
	needs needs
	steps func(*work) []lifecycle.Step
}

func step(n needs, f func(*work) lifecycle.Step) part {
	return part{n, func(w *work) []lifecycle.Step { return []lifecycle.Step{f(w)} }}
}

// when returns the part for plans in which a condition holds; in others it has no steps.
func (p part) when(holds func(*work) bool) part {
	steps := p.steps
	p.steps = func(w *work) []lifecycle.Step {
		if !holds(w) {
			return nil
		}
		return steps(w)
	}
	return p
}

// procedure is the list of parts of a verb, for nodes of some roles.
type procedure struct {
	verb    string // the kind of its plans, which is in the journal
	roles   []lifecycle.Role
	steps   []part
	finally []part
}

func (p procedure) needs() needs {
	var all needs
	for _, part := range slices.Concat(p.steps, p.finally) {
		all |= part.needs
	}
	return all
}

func (p procedure) make(w *work) (steps, finally []lifecycle.Step) {
	all := func(parts []part) (steps []lifecycle.Step) {
		for _, part := range parts {
			if part.steps != nil { // a part without steps only adds needs
				steps = append(steps, part.steps(w)...)
			}
		}
		return steps
	}
	return all(p.steps), all(p.finally)
}

// procedures returns the plans of all verbs.
func procedures() []procedure {
	every := []lifecycle.Role{lifecycle.Master, lifecycle.Worker, lifecycle.Storage}
	masters, workers, inCluster := every[:1], every[1:2], every[:2]

	identify := step(machine, (*work).identifyStep)
	save := step(newBackup, (*work).backupStep)
	restore := part{viaBackups | viaExec, (*work).restoreSteps}
	arm := step(viaBSS, (*work).armStep)
	disarm := step(viaBSS, func(w *work) lifecycle.Step { return w.disarmStep("disarm") })
	setBoot := step(viaBSS, (*work).bootParametersStep)
	bootDevice := step(nextBoot, (*work).bootDeviceStep).ifCanReturn()
	powerOff := step(nextBoot, (*work).powerOffStep).ifCanReturn()
	powerOn := step(nextBoot, (*work).powerOnStep)
	comeUp := part{nextBoot, (*work).bootSteps}
	keepKey := part{viaExec, func(w *work) []lifecycle.Step { return newBootWaiter(w).finalSteps() }}
	disarmBooted := step(nextBoot, func(w *work) lifecycle.Step { return onceTurnedOn(w.disarmStep("disarm-at-last")) }).
		when(func(w *work) bool { return bss.Armed(bss.Entry{Params: w.facts.Previous.Params}) })
	docs := part{factDocs, (*work).docsSteps}
	validate := part{mayChecks, (*work).validateSteps}
	rejoin := step(viaKube, (*work).rejoinStep)
	services := part{atWork, (*work).postRebuildSteps}
	uncordon := step(viaKube, (*work).uncordonLeftStep)
	// In a rebuild, each step checks the assumptions of the plan again.
	emptyNode := step(pods, func(w *work) lifecycle.Step { return w.unlocked(w.drainStep()) })
	erase := step(disks|nextBoot, func(w *work) lifecycle.Step { return w.unlocked(w.wipeStep()) })
	powerOffArmed := step(nextBoot, func(w *work) lifecycle.Step { return w.whileArmed(w.powerOffStep()) })
	remove := step(returns, (*work).removeStep)
	atEnd := []part{step(viaBSS, func(w *work) lifecycle.Step { return w.disarmStep("disarm-at-last") }), keepKey, step(inKube, (*work).uncordonAtLast)}

	clearBMC := step(viaPower, (*work).bmcAtEnd)
	atEnd = append(atEnd, clearBMC)

	// Masters only.
	apiServer := step(viaExec, apiServerStep)
	promote := step(promotion, (*work).promoteStep)
	snapshot := step(quorum|viaBackups, (*work).snapshotStep)
	leave := step(quorum|machine, (*work).leaveStep)
	join := step(quorum, (*work).joinStep)
	member := step(quorum, (*work).memberStep)
	audiences := step(viaExec, (*work).audiencesStep)

	// Storage nodes only.
	cephReady := step(viaExec|viaBSS, (*work).cephReadyStep)
	cephSpares := step(viaExec, (*work).cephSparesStep)
	cephStop := part{viaExec, (*work).cephStopSteps}
	replace := step(disks|nextBoot, (*work).replaceStep).ifCanReturn()
	overlay := part{viaBSS, (*work).overlaySteps}
	keepOverlay := step(viaBSS, func(w *work) lifecycle.Step { return w.overlayKeepStep("overlay-keep") })
	// A canceled rebuild has taken the reset back. Only a node that answered is known to run the wiped system still.
	resetAgain := overlay.when(func(w *work) bool { return w.facts.WipedFor != "" && w.facts.Boot != "" })
	keepInstalled := step(viaBSS, func(w *work) lifecycle.Step { return onceTurnedOn(w.overlayKeepStep("overlay-keep-at-last")) }).when(func(w *work) bool {
		return w.facts.WipedFor != "" || bss.ParseParams(w.facts.Previous.Params).Has(resetOverlay)
	})
	cephReturn := part{viaExec, (*work).cephReturnSteps}
	storageServices := part{viaExec, storageServiceSteps}
	checkBMC := step(viaPower, (*work).bmcCheckStep).ifCanReturn()
	cephAtEnd := step(viaExec, (*work).cephAtEnd)
	keeping := func(p part) part { return p.when(func(w *work) bool { return w.facts.OSDs == nil }) }
	destroying := func(n needs, f func(*work) lifecycle.Step) part {
		return step(n, f).when(func(w *work) bool { return w.facts.OSDs != nil })
	}
	drainOSDs := destroying(viaExec|disks, (*work).drainOSDsStep)
	armOff := destroying(viaBSS, (*work).armOffStep)
	disarmOSDs := destroying(viaBSS, func(w *work) lifecycle.Step { return w.disarmStep("disarm") })
	disarmOSDsAtLast := destroying(viaBSS, func(w *work) lifecycle.Step { return w.disarmStep("disarm-at-last") })
	purgeOSDs := destroying(viaExec, (*work).purgeOSDsStep)
	forgetOSDs := destroying(viaExec, (*work).forgetOSDsStep)
	osdsAtEnd := destroying(viaExec, (*work).osdsAtEnd)

	complete := func(p part) part { return p.when(func(w *work) bool { return len(w.args.Skipped) == 0 }) }
	leftOut := step(0, (*work).leftOutStep).when(func(w *work) bool { return len(w.args.Skipped) > 0 })

	return []procedure{
		{verb: "ncn.backup", roles: every, steps: []part{identify, save}},
		{verb: "ncn.restore", roles: masters, steps: []part{identify, {oldBackup, nil}, restore, step(viaExec, loadKeysStep)}},
		{verb: "ncn.restore", roles: every[1:], steps: []part{identify, {oldBackup, nil}, restore}},
		{verb: "ncn.boot-parameters", roles: every, steps: []part{setBoot}},
		{verb: "ncn.disarm", roles: every, steps: []part{disarm}},
		{verb: "ncn.post-rebuild", roles: inCluster, steps: []part{docs, disarm}},
		{verb: "ncn.post-rebuild", roles: every[2:], steps: []part{docs, disarm, keepOverlay, cephReturn, storageServices}},
		{verb: "ncn.validate", roles: every, steps: []part{{0, (*work).validateSteps}}}, // its transports depend on the suites

		{verb: "ncn.etcd-prepare", roles: masters, steps: []part{identify, snapshot, leave, step(viaExec, (*work).stopEtcdStep), join}},
		{verb: "ncn.etcd-prepare", roles: workers, steps: []part{step(0, (*work).noMemberStep)}},

		{verb: "ncn.drain", roles: workers, steps: []part{step(pods, (*work).drainStep)}},
		{verb: "ncn.drain", roles: masters, steps: []part{step(pods|quorum|viaExec, (*work).drainStep)}},
		{verb: "ncn.uncordon", roles: inCluster, steps: []part{step(inKube, (*work).uncordonStep)}},
		{verb: "ncn.pre-rebuild", roles: workers, steps: []part{{coverage, (*work).preRebuildSteps}}},
		{verb: "ncn.pre-rebuild", roles: masters, steps: []part{promote}},
		{verb: "ncn.post-rebuild-kube", roles: workers, steps: []part{{earlier, nil}, rejoin, services, uncordon}},
		{verb: "ncn.post-rebuild-kube", roles: masters, steps: []part{{earlier, nil}, rejoin, audiences, apiServer, uncordon}},

		{verb: "ncn.post-upgrade", roles: masters, steps: []part{
			leftOut, complete(step(viaExec, (*work).sameImageStep)), complete(part{viaExec, (*work).postUpgradeSteps}),
		}},
		{verb: "ncn.post-upgrade", roles: every[2:], steps: []part{
			leftOut, complete(step(viaExec, (*work).sameImageStep)), complete(step(viaExec, (*work).monitoringStep)), complete(step(viaBSS, (*work).preloadStep)),
		}},

		{verb: "ncn.wipe", roles: workers, steps: []part{identify, step(disks, (*work).wipeStep).ifCanReturn().afterBMCCheck("bmc-check"), arm}, finally: []part{clearBMC}},
		{verb: "ncn.wipe", roles: masters, steps: []part{identify, step(disks|quorum, (*work).wipeStep).ifCanReturn().afterBMCCheck("bmc-check"), arm}, finally: []part{clearBMC}},
		{verb: "ncn.wipe", roles: every[2:], steps: []part{identify, cephReady, checkBMC, cephStop, save, replace, overlay}, finally: []part{cephAtEnd, clearBMC}},
		{verb: "ncn.reboot", roles: workers, steps: []part{bootDevice, powerOff, powerOn, comeUp}, finally: []part{disarmBooted, keepKey}},
		{verb: "ncn.reboot", roles: every[2:], steps: []part{cephSpares, resetAgain, bootDevice, powerOff, powerOn, comeUp}, finally: []part{keepKey, keepInstalled}},
		{verb: "ncn.reboot", roles: masters, steps: []part{{quorum, nil}, bootDevice, powerOff, powerOn, comeUp, member}, finally: []part{disarmBooted, keepKey}},

		{
			verb: "ncn.rebuild", roles: workers,
			steps: []part{
				identify, {coverage, (*work).preRebuildSteps}, save, checkBMC, emptyNode, erase.afterBMCCheck("bmc-recheck"), setBoot, arm,
				bootDevice, powerOffArmed, remove, powerOn, comeUp,
				disarm, rejoin, restore, services, docs, validate,
			},
			finally: atEnd,
		},
		{
			verb: "ncn.rebuild", roles: every[2:],
			steps: []part{
				identify, cephReady, checkBMC, drainOSDs, cephStop, save, keeping(replace.afterBMCCheck("bmc-recheck")), setBoot, keeping(overlay),
				bootDevice, powerOff, armOff, powerOn, comeUp, disarmOSDs, keepOverlay, purgeOSDs, restore, forgetOSDs, cephReturn, storageServices, docs, validate,
			},
			finally: []part{
				disarmOSDsAtLast, step(viaBSS, func(w *work) lifecycle.Step { return w.overlayKeepStep("overlay-keep-at-last") }), keepKey, osdsAtEnd, cephAtEnd, clearBMC,
			},
		},
		{
			verb: "ncn.rebuild", roles: masters,
			steps: []part{
				identify, promote, save, snapshot, checkBMC, emptyNode, leave.ifCanReturn().afterBMCCheck("bmc-recheck"), erase, setBoot, arm,
				bootDevice, powerOffArmed, remove, join, powerOn, comeUp,
				disarm, member, restore, apiServer, rejoin, audiences, docs, validate,
			},
			finally: append(slices.Clone(atEnd), step(quorum, (*work).memberAtEnd)),
		},
	}
}

// procedureOf returns the verb's procedure for a role.
func procedureOf(verb string, role lifecycle.Role) (procedure, error) {
	var roles []string
	for _, p := range procedures() {
		if p.verb != verb {
			continue
		}
		if slices.Contains(p.roles, role) {
			return p, nil
		}
		for _, r := range p.roles {
			roles = append(roles, string(r)+"s")
		}
	}
	if roles == nil {
		return procedure{}, lifecycle.Errorf(lifecycle.NotFound, "ncn.plan", "", "there is no plan of the kind %q here; resume with the program that began it", verb)
	}
	slices.Sort(roles)
	return procedure{}, lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", "", "the node is a %s node, and %s is for %s", role, verb, strings.Join(roles, " and "))
}
