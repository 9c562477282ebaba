package sim_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/backup"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/power"
)

// sequence is what happens to a node and its peer. All random choices are made before it is played.
type sequence struct {
	seed   uint64
	layout fakes.Layout
	// servesAlways means that the boot server of a kubeadm site outlasts the operator's commands.
	servesAlways   bool
	hosts          [2]string // the node, and a peer of its role
	role           lifecycle.Role
	images         [3]ncn.ImageRef // the last one does not boot
	retain         *backup.RetentionPolicy
	pinsStore      bool
	isBasic        bool // see newSequence
	hasVolumes     bool
	losesLockTable bool // before each continuation of an open job
	actions        []action
	last           request // the rebuild at the end
}

type action func(*nodeModel)

// outcome is the result of a sequence.
type outcome struct {
	log    []string
	rule   string // the first rule that was broken, or ""
	counts map[string]int
}

func (o outcome) String() string { return strings.Join(o.log, "\n") }

func (s sequence) playActions(t *testing.T) (o outcome) {
	synctest.Test(t, func(t *testing.T) {
		m := newRecoveryModel(t, s)
		for _, act := range s.actions {
			act(m.nodes[0])
			if m.rule != "" {
				break
			}
		}
		if m.rule == "" {
			m.recoverNodes(s.last)
		}
		o = m.outcome
	})
	return o
}

func pickOne[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

// newBasicSequence draws the sequence of a seed. The regression seeds depend on the order of all
// random draws in this file.
func newBasicSequence(seed uint64) sequence {
	rng := rand.New(rand.NewPCG(seed, 29))
	s := sequence{seed: seed, role: []lifecycle.Role{lifecycle.Worker, lifecycle.Master, lifecycle.Storage}[seed%3]}
	s.isBasic = true
	s.layout = fakes.Layout{Release: fakes.CSM12, Masters: 3, Workers: 3, Storage: 4}
	for i, number := range []int{pickOne(rng, 1, 2), 3} { // the first of a role has duties of its own
		s.hosts[i] = fmt.Sprintf("ncn-%c00%d", s.role[0], number)
	}
	s.pinsStore = rng.IntN(3) > 0
	s.retain = pickOne(rng, nil, &backup.RetentionPolicy{KeepLast: 1},
		&backup.RetentionPolicy{KeepLast: 2, DropUnfinished: true})

	path := "ncn-images/k8s"
	if s.role == lifecycle.Storage {
		path = "ncn-images/ceph"
	}
	s.images = [3]ncn.ImageRef{
		{Path: path, Version: "0.1.110"}, {Path: path, Version: "0.1.113"}, {Path: path, Version: "9.9.9"},
	}
	if seed >= kubeadmSeeds {
		s.moveToKubeadmSite(rng)
	} else if seed/3%2 == 1 { // a new cluster runs the older generation of images
		s.images = [3]ncn.ImageRef{
			{Path: "boot-images", Version: "11111111-1111-4111-8111-111111111111"},
			{Path: "boot-images", Version: "aaaaaaaa-bbbb-4ccc-8ddd-eeeeeeeeeeee"},
			{Path: "boot-images", Version: "22222222-2222-4222-8222-222222222222"},
		}
		if rng.IntN(3) > 0 {
			s.actions = append(s.actions, request{op: ncn.OpRebuild, image: &s.images[0]}.sendTo)
		}
	}

	switch seed % 7 { // chance would make these too rare
	case 2:
		s.actions = append(s.actions, s.drawInstallationAfterConsent(rng)...)
	case 3:
		s.actions = append(s.actions, s.drawRace(rng)...)
	}
	for range 2 + rng.IntN(6) {
		for _, act := range s.drawActions(rng) {
			s.actions = append(s.actions, act)
			if rng.IntN(8) == 0 {
				s.actions = append(s.actions, (*nodeModel).serveMonth)
			}
		}
	}

	s.last = request{
		op: ncn.OpRebuild, image: &s.images[rng.IntN(2)], asJob: rng.IntN(2) == 0, isLast: true,
		consents: true, repairs: rng.IntN(2) == 0, cancelsOpen: rng.IntN(2) == 0,
	}
	return s
}

func (s *sequence) moveToKubeadmSite(rng *rand.Rand) {
	s.layout = fakes.Layout{Kubeadm: true, NoBMC: s.seed/2%2 == 1, Masters: 3, Workers: 3}
	s.role = []lifecycle.Role{lifecycle.Worker, lifecycle.Master}[s.seed%2]
	s.hosts = [2]string{fmt.Sprint(s.role, pickOne(rng, 1, 2)), fmt.Sprint(s.role, 3)}
	s.servesAlways = rng.IntN(2) == 0
	for i, version := range []string{"12", "13", "14"} {
		s.images[i] = ncn.ImageRef{Path: "debian", Version: version}
	}
	if rng.IntN(2) == 0 { // the first system has no stamp
		s.actions = append(s.actions, request{op: ncn.OpRebuild}.sendTo)
	}
}

// drawInstallerTrouble returns a fault of a kubeadm machine, and a rebuild that meets it.
func (s sequence) drawInstallerTrouble(rng *rand.Rand) []action {
	trouble := pickOne(rng, (*nodeModel).swapDisks, breakInstaller(fakes.InstallerHangsBeforeAsking),
		breakInstaller(fakes.InstallerHangsAfterBegin), breakInstaller(fakes.InstallerFails))
	return []action{trouble, s.drawRequest(rng, ncn.OpRebuild).sendTo, drawManualAction(rng), (*nodeModel).continueLast}
}

// drawActions returns one action, or several that people do in a row.
func (s sequence) drawActions(rng *rand.Rand) []action {
	switch n := rng.IntN(130); {
	case s.layout.Kubeadm && n >= 30 && n < 40: // this site has no rebuild by single operations
		return s.drawInstallerTrouble(rng)
	case n >= 116:
		return s.drawOvertaking(rng)
	case n >= 110: // a boot that ends after its timeout
		r := s.drawRequest(rng, pickOne(rng, ncn.OpRebuild, ncn.OpRebuild, ncn.OpRollback))
		r.fault = fault{}
		r.bootTimeout = pickOne(rng, 30*time.Second, 70*time.Second, 130*time.Second)
		return []action{r.sendTo, (*nodeModel).serveMonth, drawManualAction(rng), (*nodeModel).continueLast}
	case n >= 103: // consent for an unreachable node, which the job uses much later
		r := s.drawRequest(rng, ncn.OpRebuild)
		r.fault = drawFault(rng)
		r.asJob = true
		r.consents = true
		r.repairs = false
		return []action{
			request{op: ncn.OpBackup}.sendTo, editFile(1), drawUnreachable(rng), r.sendTo,
			drawManualAction(rng), (*nodeModel).serveMonth, drawUnreachable(rng), (*nodeModel).continueLast,
		}
	case n >= 100: // a change of image that may stop halfway, and its rollback
		r, back := s.drawRequest(rng, ncn.OpRebuild), s.drawRequest(rng, ncn.OpRollback)
		r.withPeer, back.withPeer = true, true
		return []action{r.sendTo, back.sendTo}
	case n < 14:
		return []action{s.drawRequest(rng, ncn.OpRebuild).sendTo}
	case n < 26: // an interruption, and its continuation much later
		r := s.drawRequest(rng, pickOne(rng, ncn.OpRebuild, ncn.OpRebuild, ncn.OpRebuild, ncn.OpWipe, ncn.OpRollback))
		r.fault = drawFault(rng)
		isKilled := r.fault.kind == killBefore || r.fault.kind == killWithin
		r.asJob = r.asJob || !isKilled
		return []action{r.sendTo, passTime(7 * day), drawManualAction(rng), (*nodeModel).continueLast}
	case n < 30:
		return []action{s.drawRequest(rng, ncn.OpRollback).sendTo}
	case n < 40:
		return s.drawPartialManualRebuild(rng)
	case n < 62:
		return []action{s.drawRequest(rng,
			pickOne(rng, ncn.OpBackup, ncn.OpBackup, ncn.OpRestore, ncn.OpRestore, ncn.OpDrain,
				ncn.OpPrepareEtcd, ncn.OpWipe, ncn.OpReboot, ncn.OpReboot, ncn.OpPostRebuild, ncn.OpPostRebuildKube,
				ncn.OpDisarm, ncn.OpUncordon, ncn.OpPowerOn, ncn.OpPowerOff, ncn.OpPowerCycle)).sendTo}
	case n < 65:
		return []action{(*nodeModel).continueLast}
	case n < 67:
		return []action{onPeer(request{op: ncn.OpReboot}.sendTo)} // the cluster may not tolerate its loss
	}
	return []action{drawManualAction(rng)}
}

// drawPartialManualRebuild returns the first few of the single operations that make up a rebuild.
func (s sequence) drawPartialManualRebuild(rng *rand.Rand) []action {
	ops := []ncn.Op{ncn.OpWipe, ncn.OpReboot, ncn.OpRestore, ncn.OpPostRebuild, ncn.OpPostRebuildKube}
	ops = ops[:1+rng.IntN(len(ops))]
	if s.role != lifecycle.Storage {
		ops = append([]ncn.Op{ncn.OpPreRebuild, ncn.OpDrain, ncn.OpPrepareEtcd}, ops...)
	}

	var all []action
	for _, op := range ops {
		if op != ncn.OpRestore || rng.IntN(2) == 0 {
			all = append(all, request{op: op}.sendTo)
		}
		if rng.IntN(8) == 0 {
			all = append(all, drawManualAction(rng))
		}
	}
	return all
}

// drawOvertaking returns a controller that dies, another one that works on its node, and the return
// of the first one.
func (s sequence) drawOvertaking(rng *rand.Rand) []action {
	var all []action
	old, later := s.drawRequest(rng, ncn.OpRebuild), s.drawRequest(rng, ncn.OpRebuild)
	if rng.IntN(4) == 0 {
		all = append(all, request{op: ncn.OpBackup}.sendTo, drawUnreachable(rng))
	}

	steps := append([]string{"", ""}, s.stepsThatDestroy()...)
	old.fault = fault{
		kind: pickOne(rng, killBefore, killBefore, killWithin), at: rng.Float64(), step: pickOne(rng, steps...),
	}
	later.fault = pickOne(rng, fault{}, fault{}, old.fault, drawFault(rng))
	old.consents, later.consents = true, true
	later.cancelsOpen = true

	all = append(all, old.sendTo, (*nodeModel).switchJournal, later.sendTo)
	if rng.IntN(2) == 0 {
		all = append(all, (*nodeModel).serveMonth, pickOne(rng, drawUnreachable(rng), drawManualAction(rng)))
	}
	return append(all, (*nodeModel).switchJournal, (*nodeModel).continueLast)
}

// stepsThatDestroy returns the steps of a rebuild that erase, arm or power.
func (s sequence) stepsThatDestroy() []string {
	switch {
	case s.layout.NoBMC:
		return []string{"arm", "reboot", "remove", "admit"}
	case s.layout.Kubeadm:
		return []string{"power-off", "arm", "power-on", "remove", "admit"}
	case s.role == lifecycle.Storage:
		return []string{"wipe", "arm-system", "power-off", "power-on"}
	}
	return []string{"wipe", "arm", "power-off", "power-on"}
}

// drawRace returns two controllers that die before the same step, and the return of the first one.
// It finds the node as it left it, so only the node lock and the permit can stop it.
func (s sequence) drawRace(rng *rand.Rand) []action {
	r := request{
		op: ncn.OpRebuild, consents: true, cancelsOpen: true,
		fault: fault{kind: killBefore, step: pickOne(rng, s.stepsThatDestroy()...)},
	}
	return []action{
		request{op: ncn.OpBackup}.sendTo, pickOne(rng, editFile(0), editFile(0), drawUnreachable(rng)),
		r.sendTo, (*nodeModel).switchJournal, r.sendTo, (*nodeModel).switchJournal, (*nodeModel).continueLast,
	}
}

// drawInstallationAfterConsent returns a job with consent for a dead node, which stops early. An
// operator then installs the node on new disks, and the job is continued.
func (s sequence) drawInstallationAfterConsent(rng *rand.Rand) []action {
	r := request{op: ncn.OpRebuild, asJob: true, consents: true, fault: drawFault(rng)}
	r.fault.at /= 2
	return []action{
		request{op: ncn.OpBackup}.sendTo, powerAction(power.ActionOff), r.sendTo,
		(*nodeModel).replaceDisks, (*nodeModel).installByHand, (*nodeModel).serveMonth,
		pickOne(rng, powerAction(power.ActionOff), powerAction(power.ActionOff), editFile(1)),
		(*nodeModel).continueLast,
	}
}

func drawUnreachable(rng *rand.Rand) action {
	return pickOne(rng, powerAction(power.ActionOff), (*nodeModel).breakLogin)
}

func (s sequence) drawRequest(rng *rand.Rand, op ncn.Op) request {
	r := request{op: op, asJob: rng.IntN(4) == 0, consents: rng.IntN(4) > 0, cancelsOpen: rng.IntN(2) == 0}
	r.repairs = rng.IntN(2) == 0
	r.hesitates = rng.IntN(8) == 0
	if r.isReinstall() || op == ncn.OpBackup {
		r.withPeer = rng.IntN(4) == 0
	}
	r.peerIsFirst = rng.IntN(2) == 0

	if op == ncn.OpRebuild {
		r.image = pickOne(rng, nil, &s.images[0], &s.images[0], &s.images[1], &s.images[1], &s.images[2])
	}
	if rng.IntN(2) == 0 {
		r.fault = drawFault(rng)
		r.fault.isOfSecondNode = r.withPeer && rng.IntN(2) == 0
	}
	if rng.IntN(5) == 0 {
		r.guess = 1 + rng.IntN(6)
	}
	return r
}

func drawFault(rng *rand.Rand) fault {
	return fault{
		kind: pickOne(rng, cancelAfter, cancelAfter, refuse, refuse, loseReply, killBefore, killWithin),
		at:   rng.Float64(),
	}
}

const day = 24 * time.Hour

func drawManualAction(rng *rand.Rand) action {
	return pickOne(rng,
		editFile(0), editFile(0), editFile(0), editFile(0), editFile(1), editFile(1),
		(*nodeModel).setLabel, (*nodeModel).setLabel, (*nodeModel).removeLabel,
		powerAction(power.ActionOff), powerAction(power.ActionOff, power.ActionOn),
		powerAction(power.ActionOff, power.ActionOn),
		(*nodeModel).replaceDisks, (*nodeModel).replaceDisks, (*nodeModel).replaceBoard,
		passTime(time.Hour), passTime(180*day),
		(*nodeModel).pruneJournal, (*nodeModel).switchJournal, (*nodeModel).switchJournal,
		(*nodeModel).breakLogin, onPeer((*nodeModel).breakLogin), onPeer(editFile(1)), (*nodeModel).repairAccess,
		(*nodeModel).mountEmptyStore, (*nodeModel).mountForeignStore,
		(*nodeModel).applyRetention, (*nodeModel).applyRetention,
	)
}
