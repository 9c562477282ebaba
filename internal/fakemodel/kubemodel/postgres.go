package kubemodel

import (
	"encoding/json"
	"fmt"
	"maps"
	"time"

	"github.com/ncnkit/lifecycle/fakes/memkube"
	"github.com/ncnkit/lifecycle/internal/fakemodel/labelsel"
	"github.com/ncnkit/lifecycle/kube"
)

const (
	patroniLoop  = 10 * time.Second // interval in which a leader renews its record
	patroniElect = 10 * time.Second // from the loss of a leader to the next one
	patroniJoin  = 10 * time.Second // from a member's start until it publishes its state
	patroniTTL   = "30"             // seconds
	walPosition  = 50331648
)

// patroniCluster simulates the published state of a Postgres cluster of postgres-operator, which
// runs Patroni.
type patroniCluster struct {
	cluster         *Cluster
	namespace, name string
	set             *workload
	record          *item  // the Endpoints with the leader record
	leader          string // the pod; "" while there is none
	electing        bool
	timeline        int
	transitions     int
	acquired        time.Time
}

const (
	spiloImage    = "artifactory.algol60.net/csm-docker/stable/registry.opensource.zalan.do/acid/spilo-14:2.1-p7"
	patroniConfig = `{"ttl":30,"loop_wait":10,"retry_timeout":10,"maximum_lag_on_failover":33554432,` +
		`"postgresql":{"use_pg_rewind":true,"use_slots":true}}`
)

// addPatroniCluster adds a postgresql object, with its Endpoints and its StatefulSet.
func (c *Cluster) addPatroniCluster(namespace, name string, members int) {
	labels := map[string]string{"application": "spilo", "cluster-name": name}
	spec := fmt.Sprintf(`{"numberOfInstances":%d,"postgresql":{"version":"14"},"teamId":"cray"}`, members)
	owner := c.addObject(c.findTable("acid.zalan.do", "postgresqls"),
		kube.Meta{Namespace: namespace, Name: name, Labels: map[string]string{"application": "spilo"}},
		map[string]json.RawMessage{
			"spec": json.RawMessage(spec), "status": json.RawMessage(`{"PostgresClusterStatus":"Running"}`),
		})

	owners := []kube.Owner{
		{APIVersion: "acid.zalan.do/v1", Kind: "postgresql", Name: name, UID: owner.rec.objectMeta().UID},
	}
	c.addObject(c.endpoints, kube.Meta{
		Namespace: namespace, Name: name + "-config", Labels: labels, Owners: owners,
		Annotations: map[string]string{"config": patroniConfig, "initialize": "7012345678901234567"},
	}, nil)

	p := &patroniCluster{cluster: c, namespace: namespace, name: name, timeline: 1, transitions: -1}
	leaderMeta := kube.Meta{Namespace: namespace, Name: name, Labels: labels, Owners: owners}
	p.record = c.addObject(c.endpoints, leaderMeta, nil)
	p.set = c.addWorkload(memkube.Workload{
		Kind: statefulSet, Namespace: namespace, Name: name, Replicas: members, Labels: labels,
		Containers: []kube.Container{{Name: "postgres", Image: spiloImage}},
	})
	c.patroni = append(c.patroni, p)
}

// runningMember returns the pod of that name if its Patroni is running, or nil.
func (p *patroniCluster) runningMember(name string) *item {
	it := p.cluster.pods.findItem(p.namespace, name)
	if it == nil || it.workload != p.set || it.ended || !hasReadyCondition(it.rec.Pod.Conditions) {
		return nil
	}
	return it
}

// reconcileMembers simulates the reaction of the members to a change.
func (p *patroniCluster) reconcileMembers() {
	c := p.cluster
	if p.leader != "" && p.runningMember(p.leader) == nil {
		p.leader = ""
		p.publishLeaderRecord() // keeps the last leader's data
	}
	if p.leader == "" && !p.electing && p.findLeaderCandidate() != nil {
		p.scheduleElection()
	}

	for _, it := range p.set.pods {
		pod := it.rec.Pod
		switch {
		case p.runningMember(it.name) == nil || it.joining:
		case pod.Annotations["status"] != "":
			if pod.Labels["spilo-role"] != p.roleOf(it) && p.leader != "" {
				p.publishMemberState(it)
			}
		case c.instant:
			p.publishMemberState(it)
		default:
			it.joining = true
			c.scheduleAfter(c.scaleByPace(patroniJoin), func() {
				it.joining = false
				if p.runningMember(it.name) == it {
					p.publishMemberState(it)
				}
			})
		}
	}
}

func (p *patroniCluster) roleOf(it *item) string {
	if it.name == p.leader {
		return "master"
	}
	return "replica"
}

// publishMemberState publishes the state of a member.
func (p *patroniCluster) publishMemberState(it *item) {
	const format = `{"conn_url":"postgres://10.44.0.%d:5432/postgres","api_url":"http://10.44.0.%d:8008/patroni",` +
		`"state":"running","role":%q,"version":"2.1.4","xlog_location":%d,"timeline":%d}`
	role := p.roleOf(it)
	lastOctet := 10 + len(it.name)

	p.cluster.updatePod(it, func(pod *kube.Pod) {
		pod.Labels, pod.Annotations = maps.Clone(pod.Labels), maps.Clone(pod.Annotations)
		if pod.Annotations == nil {
			pod.Annotations = map[string]string{}
		}
		pod.Labels["spilo-role"] = role
		pod.Annotations["status"] = fmt.Sprintf(format, lastOctet, lastOctet, role, walPosition, p.timeline)
	})
}

// scheduleElection schedules the election of a new leader.
func (p *patroniCluster) scheduleElection() {
	if p.cluster.instant {
		p.promoteMember(p.findLeaderCandidate())
		return
	}
	p.electing = true
	p.cluster.scheduleAfter(p.cluster.scaleByPace(patroniElect), func() {
		p.electing = false
		p.promoteMember(p.findLeaderCandidate())
	})
}

// findLeaderCandidate returns the first member that can lead, or nil.
func (p *patroniCluster) findLeaderCandidate() *item {
	for _, it := range p.set.pods {
		if p.runningMember(it.name) != nil && it.rec.Pod.Deleting.IsZero() {
			return it
		}
	}
	return nil
}

// handleSwitchoverRequest simulates a switchover, if the new object is the cluster's failover key.
// Patroni sees only objects with its labels. In its next loop, the leader hands over if the key
// names the leader and a healthy member. The key is emptied in any case (Patroni 3.0.2:
// dcs/kubernetes.py, manual_failover; ha.py, process_manual_failover_from_leader).
func (p *patroniCluster) handleSwitchoverRequest(key *item) {
	c, m := p.cluster, key.rec.objectMeta()
	if key.table != p.record.table || m.Namespace != p.namespace || m.Name != p.name+"-failover" ||
		!labelsel.Matches(&kube.Selector{MatchLabels: p.set.Labels}, m.Labels) {
		return
	}

	c.scheduleAfter(c.scaleByPace(patroniLoop), func() {
		if !c.isStored(key) {
			return
		}
		if m.Annotations["leader"] == p.leader && m.Annotations["member"] != p.leader {
			p.promoteMember(p.runningMember(m.Annotations["member"]))
		}
		c.updateObject(key, func(r *record) { r.Object.Annotations = nil })
	})
}

// promoteMember makes a member the leader. A nil member is ignored.
func (p *patroniCluster) promoteMember(it *item) {
	if it == nil {
		return
	}

	p.leader = it.name
	p.acquired = p.cluster.now()
	p.transitions++
	if p.transitions > 0 {
		p.timeline++
	}

	p.publishLeaderRecord()
	for _, member := range p.set.pods {
		if p.runningMember(member.name) != nil && member.rec.Pod.Annotations["status"] != "" {
			p.publishMemberState(member)
		}
	}
}

// renewPatroniLeaderRecords updates the leader records. Real leaders do that every 10 s, and fake
// ones before each read.
func (c *Cluster) renewPatroniLeaderRecords() {
	now := formatPatroniTime(c.now().Truncate(patroniLoop))
	for _, p := range c.patroni {
		if p.leader != "" && c.isStored(p.record) && p.record.rec.Object.Annotations["renewTime"] != now {
			p.publishLeaderRecord()
		}
	}
}

// publishLeaderRecord writes the leader record.
func (p *patroniCluster) publishLeaderRecord() {
	c := p.cluster
	if !c.isStored(p.record) {
		return
	}

	c.updateObject(p.record, func(r *record) {
		annotations := maps.Clone(r.Object.Annotations)
		if annotations == nil {
			annotations = map[string]string{}
		}
		if p.leader != "" {
			annotations["leader"] = p.leader
			annotations["acquireTime"] = formatPatroniTime(p.acquired)
			annotations["transitions"] = fmt.Sprint(p.transitions)
			annotations["ttl"] = patroniTTL
			annotations["optime"] = fmt.Sprint(walPosition)
		}
		annotations["renewTime"] = formatPatroniTime(c.now().Truncate(patroniLoop))
		r.Object.Annotations = annotations
	})
}

func formatPatroniTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000000+00:00") }
