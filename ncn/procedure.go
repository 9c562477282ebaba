package ncn

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
)

// needs is a set of transports and facts.
type needs uint

const (
	// Transports of the site.
	byExec needs = 1 << iota
	byPower
	byBSS
	byKube
	byBackups
	byEtcd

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
	factSpared
	factEmpty
	factRestart
	factDatabases
)

const (
	machine   = factMachine | byExec                     // the machine that answers
	disks     = factDisks | machine                      // which disks are erased
	nextBoot  = factBoot | byBSS | byPower | byExec      // what the node boots
	newBackup = factNewBackup | byBackups | byExec       // where the files go
	oldBackup = factOldBackup | byBackups | byExec       // which backup is restored
	inKube    = factNode | byKube                        // what the node has in Kubernetes
	pods      = factPods | inKube                        // which pods must go
	returns   = factReturn | inKube                      // what must come back to the node in Kubernetes
	atWork    = byKube | mayCFS | mayCPS                 // the services on the node
	coverage  = factServices | returns | byExec | atWork // which images and projections the other workers must take over
	earlier   = factPast | byKube                        // what earlier runs saw of the node in Kubernetes
	quorum    = factQuorum | byEtcd | byBSS | byKube     // the node's member of etcd, and the other masters
	spared    = factSpared | byKube                      // the cluster must be able to do without the node
	goesDown  = factEmpty | spared | byExec              // the node loses its power or its disks
	promotion = factPromotion | byBSS | byExec | byKube  // the node may be the first master: another is promoted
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
		{byExec, transport{"Exec", s.Exec}},
		{byPower, transport{"Power", s.Power}},
		{byBSS, transport{"BSS", s.BSS}},
		{byBackups, transport{"Backups", s.Backups}},
		{byKube, transport{"Kube", s.Kube}},
		{byEtcd, transport{"Etcd", s.Etcd}},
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
	restore := part{byBackups | byExec, (*work).restoreSteps}
	arm := step(byBSS, (*work).armStep)
	disarm := step(byBSS, func(w *work) lifecycle.Step { return w.disarmStep("disarm") })
	setBoot := step(byBSS, (*work).bootParametersStep)
	bootDevice := step(nextBoot, (*work).bootDeviceStep).ifCanReturn()
	powerOff := step(nextBoot, (*work).powerOffStep).ifCanReturn()
	powerOn := step(nextBoot, (*work).powerOnStep)
	comeUp := part{nextBoot, (*work).bootSteps}
	keepKey := part{byExec, func(w *work) []lifecycle.Step { return newBootWaiter(w).finalSteps() }}
	docs := part{factDocs, (*work).docsSteps}
	validate := part{mayChecks, (*work).validateSteps}
	rejoin := step(byKube, (*work).rejoinStep)
	services := part{atWork, (*work).postRebuildSteps}
	uncordon := step(byKube, (*work).uncordonLeftStep)
	// In a rebuild, each step checks the assumptions of the plan again.
	emptyNode := step(pods|factDatabases, (*work).drainStep).ifCanReturn()
	erase := step(disks|nextBoot, (*work).wipeStep).ifCanReturn()
	powerOffArmed := step(nextBoot, func(w *work) lifecycle.Step { return w.whileArmed(w.powerOffStep()) })
	remove := step(returns, (*work).removeStep)
	atEnd := []part{step(byBSS, func(w *work) lifecycle.Step { return w.disarmStep("disarm-at-last") }), keepKey, step(inKube, (*work).uncordonAtLast)}

	clearBMC := step(byPower, (*work).bmcAtEnd)
	atEnd = append(atEnd, clearBMC)

	// The gates.
	canSpare := gateStep(spared, outage.canSpareStep)
	mayGoDown := gateStep(goesDown, outage.mayGoDownStep)
	isBack := gateStep(byExec|byKube, outage.isBackStep)
	lock, unlock := gateStep(byKube, outage.lockStep), gateStep(byKube, outage.unlockStep)

	// Masters only.
	lockToPromote := step(promotion, func(w *work) lifecycle.Step {
		s := w.outage().lockStep()
		s.Done = w.promoteStep().Done
		return s
	})
	apiServer := step(byExec, apiServerStep)
	promote := step(promotion, (*work).promoteStep)
	snapshot := step(quorum|byBackups, (*work).snapshotStep)
	leave := step(quorum|machine, (*work).leaveStep)
	join := step(quorum, (*work).joinStep)
	member := gateStep(quorum, outage.memberStep)
	audiences := step(byExec, (*work).audiencesStep)

	// Storage nodes only.
	cephReady := step(goesDown|byBSS, (*work).cephReadyStep)
	cephStop := part{byExec, (*work).cephStopSteps}
	replace := step(disks|nextBoot, (*work).replaceStep).ifCanReturn()
	overlay := part{byBSS, (*work).overlaySteps}
	keepOverlay := step(byBSS, func(w *work) lifecycle.Step { return w.overlayKeepStep("overlay-keep") })
	cephReturn := part{byExec, (*work).cephReturnSteps}
	storageServices := part{byExec, storageServiceSteps}
	checkBMC := step(byPower, (*work).bmcCheckStep).ifCanReturn()
	cephAtEnd := step(byExec, (*work).cephAtEnd)
	keeping := func(p part) part { return p.when(func(w *work) bool { return w.facts.OSDs == nil }) }
	destroying := func(n needs, f func(*work) lifecycle.Step) part {
		return step(n, f).when(func(w *work) bool { return w.facts.OSDs != nil })
	}
	drainOSDs := destroying(byExec|disks, (*work).drainOSDsStep)
	armOff := destroying(byBSS, (*work).armOffStep)
	disarmOSDs := destroying(byBSS, func(w *work) lifecycle.Step { return w.disarmStep("disarm") })
	disarmOSDsAtLast := destroying(byBSS, func(w *work) lifecycle.Step { return w.disarmStep("disarm-at-last") })
	purgeOSDs := destroying(byExec, (*work).purgeOSDsStep)
	forgetOSDs := destroying(byExec, (*work).forgetOSDsStep)
	osdsAtEnd := destroying(byExec, (*work).osdsAtEnd)

	complete := func(p part) part { return p.when(func(w *work) bool { return len(w.facts.Skipped) == 0 }) }
	leftOut := step(0, (*work).leftOutStep).when(func(w *work) bool { return len(w.facts.Skipped) > 0 })

	all := []procedure{
		{verb: "ncn.backup", roles: every, steps: []part{identify, save}},
		{verb: "ncn.restore", roles: masters, steps: []part{identify, {oldBackup, nil}, restore, step(byExec, loadKeysStep)}},
		{verb: "ncn.restore", roles: every[1:], steps: []part{identify, {oldBackup, nil}, restore}},
		{verb: "ncn.boot-parameters", roles: every, steps: []part{setBoot}},
		{verb: "ncn.disarm", roles: every, steps: []part{disarm}},
		{verb: "ncn.post-rebuild", roles: inCluster, steps: []part{docs, disarm, keepOverlay}},
		{verb: "ncn.post-rebuild", roles: every[2:], steps: []part{docs, disarm, keepOverlay, cephReturn, storageServices, isBack}},
		{verb: "ncn.validate", roles: every, steps: []part{{0, (*work).validateSteps}}}, // its transports depend on the suites

		{verb: "ncn.etcd-prepare", roles: masters, steps: []part{identify, canSpare, lock, snapshot, leave, step(byExec, (*work).stopEtcdStep), join}, finally: []part{unlock}},
		{verb: "ncn.etcd-prepare", roles: workers, steps: []part{step(0, (*work).noMemberStep)}},

		{verb: "ncn.drain", roles: workers, steps: []part{step(pods|spared, (*work).drainStep)}},
		{verb: "ncn.drain", roles: masters, steps: []part{step(pods|spared|byExec, (*work).drainStep)}},
		{verb: "ncn.uncordon", roles: inCluster, steps: []part{step(inKube, (*work).uncordonStep)}},
		{verb: "ncn.pre-rebuild", roles: workers, steps: []part{{coverage, (*work).preRebuildSteps}}},
		{verb: "ncn.pre-rebuild", roles: masters, steps: []part{lockToPromote, promote}, finally: []part{unlock}},
		{verb: "ncn.post-rebuild-kube", roles: workers, steps: []part{{earlier, nil}, rejoin, services, isBack, uncordon}},
		{verb: "ncn.post-rebuild-kube", roles: masters, steps: []part{{earlier, nil}, rejoin, audiences, apiServer, isBack, uncordon}},

		{verb: "ncn.post-upgrade", roles: masters, steps: []part{
			leftOut, complete(step(byExec, (*work).sameImageStep)), complete(part{byExec, (*work).postUpgradeSteps}),
		}},
		{verb: "ncn.post-upgrade", roles: every[2:], steps: []part{
			leftOut, complete(step(byExec, (*work).sameImageStep)), complete(step(byExec, (*work).monitoringStep)), complete(step(byBSS, (*work).preloadStep)),
		}},

		{verb: "ncn.wipe", roles: workers, steps: []part{identify, mayGoDown, step(disks, (*work).wipeStep).ifCanReturn().afterBMCCheck("bmc-check"), arm}, finally: []part{clearBMC}},
		{verb: "ncn.wipe", roles: masters, steps: []part{identify, mayGoDown, lock, step(disks|quorum, (*work).wipeStep).ifCanReturn().afterBMCCheck("bmc-check"), arm}, finally: []part{clearBMC, unlock}},
		{verb: "ncn.wipe", roles: every[2:], steps: []part{identify, cephReady, checkBMC, lock, cephStop, save, replace, overlay}, finally: []part{cephAtEnd, clearBMC, unlock}},

		{
			verb: "ncn.rebuild", roles: workers,
			steps: []part{
				identify, {coverage, (*work).preRebuildSteps}, save, checkBMC, emptyNode, mayGoDown, erase.afterBMCCheck("bmc-recheck"), setBoot, arm,
				bootDevice, powerOffArmed, remove, powerOn, comeUp,
				disarm, rejoin, restore, services, docs, validate, isBack,
			},
			finally: atEnd,
		},
		{
			verb: "ncn.rebuild", roles: every[2:],
			steps: []part{
				identify, {byBSS, (*work).keepOSDsSteps}, cephReady, checkBMC, lock, drainOSDs, cephStop, save, keeping(replace.afterBMCCheck("bmc-recheck")), setBoot, keeping(overlay),
				bootDevice, powerOff, armOff, powerOn, comeUp, disarmOSDs, keepOverlay, purgeOSDs, restore, forgetOSDs, cephReturn, storageServices, docs, validate, isBack,
			},
			finally: []part{
				disarmOSDsAtLast, step(byBSS, func(w *work) lifecycle.Step { return w.overlayKeepStep("overlay-keep-at-last") }), keepKey, osdsAtEnd, cephAtEnd, clearBMC, unlock,
			},
		},
		{
			verb: "ncn.rebuild", roles: masters,
			steps: []part{
				identify, canSpare, lock, promote, save, snapshot, checkBMC, emptyNode, mayGoDown, leave.ifCanReturn().afterBMCCheck("bmc-recheck"), erase, setBoot, arm,
				bootDevice, powerOffArmed, remove, join, powerOn, comeUp,
				disarm, member, restore, apiServer, rejoin, audiences, docs, validate, isBack,
			},
			finally: append(slices.Clone(atEnd), step(quorum, (*work).memberAtEnd), unlock),
		},
	}
	for _, role := range every { // selectProcedure replaces these, which are for nodes in service
		all = append(all, aroundOutage(role, procedure{verb: "ncn.maintain"}), rebootProcedure(role, restart{}))
		for _, verb := range []string{"ncn.power-on", "ncn.power-off", "ncn.power-cycle"} {
			all = append(all, powerProcedure(verb, role, true))
		}
	}
	return all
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
	return procedure{}, lifecycle.Errorf(lifecycle.Precondition, "ncn.plan", "", "the node is a %s node, and the operation %s is for %s", role, opOfKind(verb), strings.Join(roles, " and "))
}

// selectProcedure returns the variant of p for the node's state at planning, and sets w.needs. It
// refuses a site that lacks a transport.
func (w *work) selectProcedure(p procedure) (procedure, error) {
	role := w.facts.Node.Role
	switch w.verb {
	case "ncn.reboot":
		p = rebootProcedure(role, w.facts.restart)
	case "ncn.power-off", "ncn.power-cycle":
		p = powerProcedure(w.verb, role, !w.facts.Off && w.args.Force == "")
	}
	w.needs = p.needs()
	if w.needs.has(factRestart) && !w.facts.NoBSS {
		w.needs |= byBSS
	}
	if w.needs.has(spared) || w.verb == "ncn.reboot" {
		w.needs |= gateNeeds(w.site, role)
	}
	return p, need("ncn.Site", "", (w.needs &^ optional).transports(w.site)...)
}
