package csm

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
	"github.com/ncnkit/lifecycle/internal/stepid"
	"github.com/ncnkit/lifecycle/ncn"
)

// Services are the services of a CSM site. Leave a missing one nil: plans then have no steps for
// it.
type Services struct {
	// Inventory becomes that of the site, unless it is nil.
	Inventory lifecycle.Inventory
	// BSS has the nodes' boot parameters. Without BSS, no node can be installed, and nodes boot by
	// their own boot order.
	BSS bss.API
	CFS Configuration
	CPS Projection
	// IMS has the images in boot-images. Without IMS, no such image can be installed.
	IMS Images
	// HSM has the nodes that may be iSCSI clients. Without HSM, only the clients that a target
	// lists are found, and a site with more than about 100 is refused.
	HSM Hardware
}

// Images is the Image Management Service (IMS), which has a record of each image in boot-images.
type Images interface {
	// ImageName returns the name of an image. An unknown image, or one without files, is NotFound.
	ImageName(ctx context.Context, id string) (string, error)
}

// NewServices returns the clients of all services behind the gateway, without I/O.
//
// The Inventory has the entries of SLS with the role Management, and the sub-role Master, Worker or
// Storage. A node's name is its first alias, and its BMC is "<name>-mgmt": see [Config.Nodes]. One
// bad entry makes the whole inventory an error, because a missing node makes a quorum look safer
// than it is. An entry is bad if it has no alias, if an alias is a duplicate, no RFC 1123 name,
// "reboot" or "rebuild", or if its parent is not its BMC. Answers are cached for 30 s.
//
// CFS uses version 3 of its API, or else 2: see [Config.CFSVersion]. An answer that violates the
// API is Internal, because a guess could mistake an unconfigured node for a configured one.
//
// CPS reports NotFound at a site without that service, such as CSM 1.7. A [Projector] is "running"
// when all its containers are. HSM lists disabled nodes too, because they may still run.
func NewServices(cfg Config) Services {
	return Services{
		Inventory: newSLSInventory(cfg),
		BSS: bss.New(bss.Config{
			URL: joinGatewayURL(cfg.Gateway, "/apis/bss"), HTTP: cfg.HTTP, Tokens: cfg.Tokens,
		}),
		CFS: newCFSClient(cfg),
		CPS: newCPSClient(cfg),
		IMS: newIMSClient(cfg),
		HSM: newHSMClient(cfg),
	}
}

// Configure makes site a CSM site: it replaces Installer and Platform, without I/O. The package's
// documentation lists the actions and checks.
func Configure(site *ncn.Site, services Services) {
	p := &plugin{Services: services, joinRenewal: make(chan struct{}, 1)}
	if services.Inventory != nil {
		site.Inventory = services.Inventory
	}
	site.Installer = nil
	site.Platform = ncn.Platform{
		Tests: goss{}, Layout: layoutOf, IdentityFile: "/etc/cray/xname",
		CheckSpec: p.checkSpec, Note: p.note, Ping: p.ping,
	}
	if services.BSS != nil {
		p.BSS = fencedBSS{services.BSS}
		site.Installer = installer{p}
		site.Platform.Boot = installer{p}
		site.Platform.CheckFirstBoot = p.checkFirstBoot
		site.Platform.EtcdPeers = p.readEtcdPeers
	}
	site.Platform.Actions = p.actions()
	site.Platform.Checks = p.checks()
}

// plugin has the actions and checks of one site.
type plugin struct {
	Services
	pulls       pullLog
	joinRenewal chan struct{} // a send takes the right to renew the join command, a receive frees it
}

// actions returns CSM's parts of the procedure, in their order.
func (p *plugin) actions() (all []ncn.Action) {
	var (
		rebuild, reboot = ncn.OpRebuild, ncn.OpReboot
		masters         = []lifecycle.Role{lifecycle.Master}
		workers         = []lifecycle.Role{lifecycle.Worker}
		storage         = []lifecycle.Role{lifecycle.Storage}
		kubernetes      = []lifecycle.Role{lifecycle.Master, lifecycle.Worker}
		anyRole         []lifecycle.Role
		phase           ncn.Phase
	)
	addIf := func(hasService bool) func(string, ncn.Work, []lifecycle.Role, ...ncn.Op) {
		return func(name string, do ncn.Work, roles []lifecycle.Role, ops ...ncn.Op) {
			if hasService {
				all = append(
					all,
					ncn.Action{Name: name, Phase: phase, Applies: ncn.Always, Ops: ops, Roles: roles, Do: do},
				)
			}
		}
	}
	add, withBSS, withCFS, withCPS := addIf(true), addIf(p.BSS != nil), addIf(p.CFS != nil), addIf(p.CPS != nil)

	phase = ncn.BeforeOutage
	add("iuf-label", exclusion{}, kubernetes)
	withBSS(stepid.FirstMaster, when(p.mayNeedPromotion, p.promoteOtherMaster), masters, rebuild)
	withBSS(stepid.JoinCommand, work(p.renewJoinCommand), kubernetes, rebuild)
	withBSS("keep-osds", work(p.disableClusterBootstrap), storage, rebuild)
	add("image-cleanup", when(servesWith(featureImageCleanup), cleanUpImages), storage, rebuild)
	add("nexus-images", withFacts(readNexusImages, p.pullNexusImages), workers, rebuild)
	withCFS("cfs-idle", work(p.waitUntilCFSIdle), workers, rebuild)
	add("worker-prechecks", when(servesWith(featurePrechecks), runWorkerPrechecks), workers)
	withCFS(earlyDisabling, earlyCFSDisabling{p}, anyRole, rebuild, reboot)

	phase = ncn.Off
	withCFS(disabling, when(p.isConfiguredAfterBoot, p.disableCFS), anyRole, rebuild, reboot)
	withBSS(stepid.JoinCommandAgain, work(p.renewJoinCommand), kubernetes, rebuild)
	add("iscsi-logout", when(needsISCSILogout, p.logOutISCSIClients), workers)

	phase = ncn.Restored
	add("site-network", work(reloadSiteNetwork), masters)
	add("api-server", work(restartAPIServer), masters)

	phase = ncn.Booted
	add("api-secrets", work(restartAPIServer), masters, ncn.OpPostRebuildKube)
	add("api-audiences", work(addIstioAudience), masters, rebuild)
	add("storage-services", work(setUpStorageServices), storage, rebuild)
	withCPS("projection", work(p.restoreProjection), workers, rebuild)
	withCFS("desired-configuration", when(p.planDesiredConfiguration, p.setDesiredConfiguration), anyRole, rebuild)
	withCFS(waiveConfigured, when(p.planConfigurationWait, p.waitUntilConfigured), anyRole, rebuild, reboot)
	add("key-pods", work(waitForKeyPods), workers, rebuild)
	add("docs", withFacts(planDocs, installDocs), anyRole, rebuild, ncn.OpPostRebuild)
	add("iscsi-target", when(isISCSITarget, waitForISCSITarget), workers)
	add("iscsi-login", when(mayHaveISCSIClients, p.logInISCSIClients), workers)

	phase = ncn.Upgraded
	withBSS("kubernetes-release", withFacts(p.planKubernetesRelease, p.finishKubernetesRelease), masters)
	withBSS("storage-release", when(p.planStorageRelease, p.finishStorageRelease), storage)
	return all
}

// checks returns CSM's prerequisites, and the wait for other servers.
func (p *plugin) checks() (all []ncn.Check) {
	type run = func(context.Context, ncn.Task) error
	add := func(before ncn.Moment, name string, check run, ops []ncn.Op, roles ...lifecycle.Role) {
		all = append(all, ncn.Check{Name: name, Before: before, Ops: ops, Roles: roles, Run: check})
	}
	ifErases := func(check run) run {
		return func(ctx context.Context, t ncn.Task) error {
			if !t.Outline.Erases || !t.Op.Erases() {
				return nil
			}
			return check(ctx, t)
		}
	}
	rebuilds := []ncn.Op{ncn.OpRebuild}
	shutdowns := []ncn.Op{ncn.OpRebuild, ncn.OpReboot, ncn.OpMaintain, ncn.OpPowerOff, ncn.OpPowerCycle}
	if p.CFS != nil {
		add(ncn.Planning, "cfs-configuration", p.checkConfigurationExists, rebuilds)
		add(ncn.Planning, "cfs-failed", p.checkCFSNotFailed, []ncn.Op{ncn.OpReboot})
	}
	add(ncn.Planning, waiveDVS, p.checkDVSCapacity, shutdowns, lifecycle.Worker)
	add(ncn.Planning, waiveISCSITargets, p.checkISCSICapacity, shutdowns, lifecycle.Worker)
	add(ncn.Planning, waiveISCSIClients, p.checkISCSIClientsAnswer, shutdowns, lifecycle.Worker)
	add(ncn.Planning, "dvs-removal", ifErases(p.checkImageKeepsDVS), rebuilds, lifecycle.Worker)
	add(ncn.Planning, "hooks", ifErases(checkNoCustomArgoHooks), rebuilds, lifecycle.Worker)
	add(ncn.Planning, "image-role", ifErases(p.checkImageRole), rebuilds, lifecycle.Master, lifecycle.Worker)
	if p.BSS != nil {
		add(ncn.Planning, "release-upgrade", ifErases(p.checkPreparedForRelease), rebuilds)
	}
	add(ncn.Planning, "etcd-clusters", ifErases(p.checkNoLegacyEtcdClusters), rebuilds, lifecycle.Master)
	add(ncn.Planning, "docs-package", ifErases(p.checkDocsPackageAvailable), rebuilds, lifecycle.Master)
	add(ncn.Planning, "spire-script", ifErases(checkMasterHasSpireScript), rebuilds, lifecycle.Storage)
	add(ncn.Planning, "ceph-images", ifErases(checkCephImagesNotLocal), rebuilds, lifecycle.Storage)
	add(ncn.Shutdown, "other-servers", p.checkOtherServers, shutdowns, lifecycle.Worker)
	return all
}

// checkSpec is [ncn.Platform].CheckSpec.
func (p *plugin) checkSpec(spec ncn.Spec) error {
	for _, image := range []*ncn.ImageRef{spec.Image, spec.WorkerImage, spec.StorageImage} {
		if image == nil {
			continue
		}
		if err := bss.Image(*image).Check(); err != nil {
			return err
		}
	}
	for _, name := range []string{spec.Configuration, spec.StorageConfiguration} {
		switch {
		case name == "":
		case !configurationName.MatchString(name):
			return lifecycle.Invalid.Errorf("%.100q is not the name of a CFS configuration", name)
		case p.CFS == nil:
			return lifecycle.Invalid.Errorf("the site has no CFS; leave the configuration out")
		}
	}
	var global bss.Entry
	for _, key := range slices.Sorted(maps.Keys(spec.GlobalData)) {
		if err := bss.SetMetaData(&global, key, spec.GlobalData[key]); err != nil {
			return lifecycle.Invalid.Errorf("globalData: %s", err.Error())
		}
	}
	return nil
}

// ping is [ncn.Platform].Ping. The run asks BSS itself.
func (p *plugin) ping(ctx context.Context, node lifecycle.Node) error {
	if p.CFS != nil {
		if _, err := p.CFS.Component(ctx, node.XName); lifecycle.KindOf(err).Temporary() {
			return fmt.Errorf("CFS: %w", err)
		}
	}
	if p.CPS != nil && node.Role == lifecycle.Worker {
		if _, err := p.CPS.Projectors(ctx); lifecycle.KindOf(err).Temporary() {
			return fmt.Errorf("CPS: %w", err)
		}
	}
	return nil
}
