package fakes

import (
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube"
)

// gossSuiteSet is a set of suites.
type gossSuiteSet int

const (
	healthMaster gossSuiteSet = 1 << iota
	healthWorker
	healthStorage
	upgradeMaster
	upgradeWorker
	upgradeStorage
	singleSuites // one test of the cluster stands in for the real tests
	otherSuites  // one test of the node stands in for the real tests

	healthKube  = healthMaster | healthWorker
	healthAll   = healthKube | healthStorage
	upgradeKube = upgradeMaster | upgradeWorker
)

var gossSuiteBits = map[string]gossSuiteSet{
	"ncn-healthcheck-master": healthMaster, "ncn-upgrade-tests-master": upgradeMaster,
	"ncn-healthcheck-worker": healthWorker, "ncn-upgrade-tests-worker": upgradeWorker,
	"ncn-healthcheck-storage": healthStorage, "ncn-upgrade-tests-storage": upgradeStorage,
	"ncn-healthcheck-master-single": singleSuites, "ncn-healthcheck-worker-single": singleSuites,
	"ncn-preflight-tests": otherSuites, "ncn-smoke-tests": otherSuites, "ncn-spire-healthchecks": otherSuites,
}

type gossTest struct {
	title        string // for FailGossTest; the real titles are longer
	id           string // the resource ID of a command, or "type: ID: property"
	suites       gossSuiteSet
	since, until Release // "" means no limit
}

func (t gossTest) existsIn(release Release) bool {
	isRemoved := t.until != "" && release > t.until
	return release >= t.since && !isRemoved
}

// gossTests follows goss-testing/suites of Cray-HPE/csm-testing, in the branches release/1.2, 1.4
// and 1.6. One result stands for all mounts, interfaces or properties that a test file covers.
var gossTests = []gossTest{
	{title: "nodes-ready", id: "k8s_nodes_ready", suites: upgradeKube | singleSuites},
	{title: "nodes-have-running-pods", id: "k8s_nodes_have_running_pods", suites: upgradeKube},
	{title: "k8s-istio-pods-running", id: "k8s-istio-pods-running", suites: upgradeKube},
	{title: "k8s-istio-pod-containers-running", id: "k8s-istio-pod-containers-running", suites: upgradeKube},
	{title: "nexus-pods-running", id: "k8s_service_nexus_running", suites: upgradeKube},
	{title: "ipxe-pod-running", id: "k8s_service_ipxe_running", suites: upgradeKube},
	{title: "kea-pod-running", id: "k8s_service_kea_running", suites: upgradeKube},
	{title: "tftp-pods-running", id: "k8s_service_tftp_running", suites: upgradeKube},
	{title: "console-services", id: "k8s_service_console_running", suites: upgradeMaster},
	{title: "keycloak-healthy", id: "k8s_keycloak_healthy", suites: upgradeMaster},
	{title: "nexus-can-pull", id: "k8s_nexus_can_pull", suites: upgradeMaster},
	{title: "etcd-members", id: "k8s_etcd_members", suites: upgradeMaster},
	{title: "etcd-service", id: "Service: etcd: running", suites: upgradeMaster | healthMaster},
	{title: "etcd-endpoint", id: "k8s_etcd_endpoint_health", suites: upgradeMaster | healthMaster},
	{title: "mounts-etcdlvm", id: "Mount: /var/lib/etcd: exists", suites: upgradeMaster},
	{title: "etcdlvm-drive", id: "etcdlvm_label_master", suites: upgradeMaster},
	{title: "service-etcd-health", id: "verify_etcd_health", suites: upgradeWorker},
	{title: "mounts-worker", id: "Mount: /var/lib/containerd: exists", suites: upgradeWorker},
	{title: "dedicated-drive", id: "conlib_label_worker", suites: upgradeWorker},
	{title: "bgp-neighbor", id: "bgp_neighbors_established", suites: upgradeWorker},
	{title: "ceph-storage-health", id: "ceph_storage_health", suites: upgradeStorage},
	{title: "lvm-drives", id: "cephetc_label_storage", suites: upgradeStorage},
	{title: "config-files", id: "ceph_storage_config_files", suites: upgradeStorage},
	{title: "rgw-health", id: "verify_rgw_health", suites: upgradeStorage},
	{
		title: "static-routes", id: "check_static_routes",
		suites: upgradeWorker | upgradeStorage | healthWorker | healthStorage,
	},
	{title: "clock-skew", id: "check_clock_skew", suites: upgradeKube | upgradeStorage | healthMaster},
	{title: "bond-mtu", id: "bond_members_have_correct_mtu", suites: healthAll},
	{title: "bond-links", id: "bond_members_have_links", suites: healthAll},
	{title: "command-available", id: "command_available_0_kubectl", suites: healthAll},
	{title: "default-gateway", id: "NCN-default-gateway-points-to-CMN-gateway", suites: healthAll},
	{title: "dns-nodes", id: "DNS: ncn-m001: resolvable", suites: healthAll},
	{title: "interface-has-ip", id: "check_interface_ip_bond0.nmn0", suites: healthAll},
	{title: "same-mac", id: "check_mac", suites: healthAll},
	{title: "network-interfaces", id: "interface_bond0.nmn0", suites: healthAll},
	{title: "unbound-ip", id: "unbound_ip_in_resolveconf", suites: healthAll},
	{title: "cfs-state-reporter", id: "cfs_state_reporter_check", suites: healthKube},
	{title: "ca-certs-exist", id: "File: /etc/pki/trust/anchors/platform-ca-certs.crt: exists", suites: healthKube},
	{title: "ca-certs-match", id: "goss_platform_ca_certs_match_cloud_init", suites: healthKube},
	{title: "spire-agent", id: "Service: spire-agent: running", suites: healthKube | otherSuites},
	{title: "spire-healthcheck", id: "spire-healthcheck", suites: healthKube},
	{title: "ncn-xname", id: "check_ncn_xname", suites: healthStorage},

	{title: "clock-skew", id: "check_clock_skew", suites: healthWorker | healthStorage, since: CSM14},
	{title: "taints", id: "master_taint", suites: upgradeMaster | healthMaster, since: CSM14},
	{title: "ca-in-bundle", id: "platform_ca_in_bundle", suites: healthKube, since: CSM14},
	{title: "certifi-version", id: "validate_certifi_version", suites: healthKube, since: CSM14},
	{title: "ceph-status", id: "ceph_s_runs", suites: healthStorage, since: CSM14},
	{title: "rgw-cert-valid", id: "rgw_cert_valid", suites: healthStorage, since: CSM14},

	{title: "certifi-version", id: "validate_certifi_version", suites: healthStorage, since: CSM16},
	{title: "iscsi-sbps-config", id: "iscsi_cps_sanity", suites: healthWorker, since: CSM16},

	{title: "ceph-storage-images", id: "ceph_storage_images", suites: upgradeStorage, until: CSM12},
	{title: "etcd-members", id: "k8s_etcd_members", suites: healthMaster, until: CSM12},
	{title: "psp-enabled", id: "k8s_nodes_ready", suites: healthMaster, until: CSM12},
	{title: "sealed-secret-key", id: "k8s_sealed_secrets_key_exists", suites: healthMaster, until: CSM12},
	{title: "service-etcd-health", id: "verify_etcd_health", suites: healthWorker, until: CSM12},
	{title: "postgres-backups", id: "k8s_postgresql_backups_check", suites: healthWorker, until: CSM12},
	{title: "postgres-clusters-running", id: "k8s_postgres_clusters_running", suites: healthWorker, until: CSM12},
	{title: "postgres-leader", id: "k8s_postgres_clusters_have_leaders", suites: healthWorker, until: CSM12},
	{title: "postgres-pods-running", id: "k8s_postgres_pods_per_cluster", suites: healthWorker, until: CSM12},
	{title: "postgres-replication-lag", id: "k8s_postgres_replication_lag", suites: healthWorker, until: CSM12},
	{title: "precache-images-health", id: "precache-images-health", suites: healthWorker, until: CSM12},
	{title: "etcd-backups", id: "k8s_etcd_backups_check", suites: healthKube, until: CSM12},
	{title: "etcd-cluster-balance", id: "k8s_etcd_cluster_balance", suites: healthKube, until: CSM12},
	{title: "etcd-database-health", id: "etcd_database_health", suites: healthKube, until: CSM12},
	{title: "kea-leases", id: "kea_has_active_dhcp_leases", suites: healthKube, until: CSM12},
	{title: "monitoring-url", id: "goss-k8s-monitoring-url", suites: healthKube, until: CSM12},
	{title: "resolve-external-dns", id: "resolve_external_dns", suites: healthKube, until: CSM12},
	{title: "storageclass", id: "k8s_storageclasses", suites: healthKube, until: CSM12},
	{title: "velero-locations", id: "k8s_velero_backupstoragelocations", suites: healthKube, until: CSM12},
	{title: "velero-schedule", id: "k8s_velero_vault_daily_schedule", suites: healthKube, until: CSM12},
	{title: "velero-backups", id: "k8s_velero_failed_backups", suites: healthKube, until: CSM12},
	{title: "spire-bss-metadata", id: "spire_in_bss_cloudinit", suites: healthKube, until: CSM12},
	{title: "spire-jwks", id: "spire_check_key_id_in_jwks", suites: healthKube, until: CSM12},
	{title: "spire-fetch-jwt", id: "spire_verify_api_fetch_jwt", suites: healthKube, until: CSM12},
	{title: "spire-pods", id: "k8s_verify_spire_pods", suites: healthKube, until: CSM12},
}

// passesGossTest evaluates the tests of components that the cluster simulates. Other tests pass,
// and so does the test of a service that the cluster does not have.
func (m *Machine) passesGossTest(title string, password lifecycle.Secret) bool {
	c := m.cluster
	name := m.node.Name
	switch title {
	case "bgp-neighbor":
		return c.goss.password.Reveal() == "" || password.Reveal() == c.goss.password.Reveal()
	case "nodes-ready": // also fails for "Ready,SchedulingDisabled"
		return c.kube.AreAllNodesReady(name)
	case "nodes-have-running-pods":
		return !c.kube.HasNodeWithoutPods()
	case "taints":
		return c.kube.HasControlPlaneTaint(name)
	case "etcd-service", "etcd-endpoint":
		return c.etcd.IsMemberRunning(name)
	case "etcd-members": // the real test wants three, whatever the number of masters is
		return c.etcd.IsMemberRunning(name) && len(c.etcd.PeekMembers()) == len(c.initialEtcdMembers)
	case "ceph-storage-health": // only the first three storage nodes have the key for this test
		return name > "ncn-s003" || c.ceph.IsHealthy()
	case "service-etcd-health":
		return c.areServiceEtcdsHealthy()
	}
	return c.passesPodTest(title)
}

func (c *Cluster) passesPodTest(title string) bool {
	isRunning := func(p *kube.Pod) bool { return p.Phase == kube.Running && p.Deleting.IsZero() }
	runs := func(namespace, prefix string) bool {
		pods := c.kube.PodsWithPrefix(namespace, prefix)
		return len(pods) == 0 || slices.ContainsFunc(pods, isRunning)
	}
	noGateway := func(fails func(*kube.Pod) bool) bool {
		return !slices.ContainsFunc(c.kube.PodsWithPrefix("istio-system", "istio-ingressgateway"), fails)
	}

	switch title {
	case "k8s-istio-pods-running":
		return noGateway(func(p *kube.Pod) bool { return !isRunning(p) && p.Phase != kube.Succeeded })
	case "k8s-istio-pod-containers-running":
		return noGateway(func(p *kube.Pod) bool {
			isReady, _ := p.Ready()
			return isRunning(p) && !isReady
		})
	case "nexus-pods-running":
		return runs("nexus", "nexus")
	case "ipxe-pod-running":
		return runs("services", "cray-ipxe")
	case "kea-pod-running":
		return runs("services", "cray-dhcp-kea")
	case "tftp-pods-running":
		return runs("services", "cray-tftp")
	}
	return true
}

// areServiceEtcdsHealthy follows etcd_health_check.sh. Up to CSM 1.4, every pod of an EtcdCluster
// must respond. Later, a StatefulSet NAME-bitnami-etcd needs three ready pods. All clusters count
// here, although the exit status of the real script is that of the last cluster.
func (c *Cluster) areServiceEtcdsHealthy() bool {
	ready := map[string]int{}
	for _, pod := range c.kube.PodsWithPrefix("services", "cray-") {
		isReady, _ := pod.Ready()
		if c.Release() < CSM16 && !isReady && pod.Labels["etcd_cluster"] != "" {
			return false
		}
		if cluster, _, ok := strings.Cut(pod.Name, "-bitnami-etcd-"); ok && c.Release() >= CSM16 {
			n := ready[cluster]
			if isReady {
				n++
			}
			ready[cluster] = n
		}
	}

	for _, n := range ready {
		if n < 3 {
			return false
		}
	}
	return true
}
