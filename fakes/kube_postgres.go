package fakes

import (
	"encoding/json"
	"fmt"
	"maps"
	"time"

	"github.com/ncnkit/lifecycle/fakes/internal/labelsel"
	"github.com/ncnkit/lifecycle/kube"
)

const (
	patroniLoop  = 10 * time.Second // interval in which a leader renews its record
	patroniElect = 10 * time.Second // from the loss of a leader to the next one
	patroniJoin  = 10 * time.Second // from a member's start until it publishes its state
	patroniTTL   = "30"             // seconds
	walPosition  = 50331648
)

// kubePatroni simulates the published state of a Postgres cluster of postgres-operator, which runs Patroni.
type kubePatroni struct {
	k               *kubeWorld
	namespace, name string
	set             *kubeSet
	record          *kubeItem // the Endpoints with the leader record
	leader          string    // the pod; "" while there is none
	electing        bool
	timeline        int
	transitions     int
	acquired        time.Time
}

func (k *kubeWorld) addPatroni(namespace, name string, members int) {
	labels := map[string]string{"application": "spilo", "cluster-name": name}
	pg := fmt.Sprintf(`{"numberOfInstances":%d,"postgresql":{"version":"14"},"teamId":"cray"}`, members)
	owner := k.addObject(k.table("acid.zalan.do", "postgresqls"), kube.Meta{Namespace: namespace, Name: name, Labels: map[string]string{"application": "spilo"}},
		map[string]json.RawMessage{"spec": json.RawMessage(pg), "status": json.RawMessage(`{"PostgresClusterStatus":"Running"}`)})
	owned := []kube.Owner{{APIVersion: "acid.zalan.do/v1", Kind: "postgresql", Name: name, UID: owner.rec.meta().UID}}
	k.addObject(k.endpoints, kube.Meta{Namespace: namespace, Name: name + "-config", Labels: labels, Owners: owned, Annotations: map[string]string{
		"config":     `{"ttl":30,"loop_wait":10,"retry_timeout":10,"maximum_lag_on_failover":33554432,"postgresql":{"use_pg_rewind":true,"use_slots":true}}`,
		"initialize": "7012345678901234567",
	}}, nil)
	p := &kubePatroni{k: k, namespace: namespace, name: name, timeline: 1, transitions: -1}
	p.record = k.addObject(k.endpoints, kube.Meta{Namespace: namespace, Name: name, Labels: labels, Owners: owned}, nil)
	p.set = k.addSet(Workload{Kind: statefulSet, Namespace: namespace, Name: name, Replicas: members, Labels: labels, Containers: []kube.Container{{
		Name: "postgres", Image: "artifactory.algol60.net/csm-docker/stable/registry.opensource.zalan.do/acid/spilo-14:2.1-p7"}}})
	k.patroni = append(k.patroni, p)
}

// member returns the pod of that name if its Patroni is running, or nil.
func (p *kubePatroni) member(name string) *kubeItem {
	it := p.k.pods.find(p.namespace, name)
	if it == nil || it.set != p.set || it.ended || !isReady(it.rec.Pod.Conditions) {
		return nil
	}
	return it
}

// step simulates the reaction of the members to a change.
func (p *kubePatroni) step() {
	k := p.k
	if p.leader != "" && p.member(p.leader) == nil {
		p.leader = ""
		p.publish() // keeps the last leader's data
	}
	if p.leader == "" && !p.electing && p.candidate() != nil {
		p.elect()
	}
	for _, it := range p.set.pods {
		pod := it.rec.Pod
		switch {
		case p.member(it.name) == nil || it.joining:
		case pod.Annotations["status"] != "":
			if pod.Labels["spilo-role"] != p.role(it) && p.leader != "" {
				p.tell(it)
			}
		case k.instant:
			p.tell(it)
		default:
			it.joining = true
			k.after(k.pace(patroniJoin), func() {
				it.joining = false
				if p.member(it.name) == it {
					p.tell(it)
				}
			})
		}
	}
}

func (p *kubePatroni) role(it *kubeItem) string {
	if it.name == p.leader {
		return "master"
	}
	return "replica"
}

// tell publishes the state of a member.
func (p *kubePatroni) tell(it *kubeItem) {
	role, host := p.role(it), 10+len(it.name)
	p.k.setPod(it, func(pod *kube.Pod) {
		pod.Labels, pod.Annotations = maps.Clone(pod.Labels), maps.Clone(pod.Annotations)
		if pod.Annotations == nil {
			pod.Annotations = map[string]string{}
		}
		pod.Labels["spilo-role"] = role
		pod.Annotations["status"] = fmt.Sprintf(`{"conn_url":"postgres://10.44.0.%d:5432/postgres","api_url":"http://10.44.0.%d:8008/patroni",`+
			`"state":"running","role":%q,"version":"2.1.4","xlog_location":%d,"timeline":%d}`, host, host, role, walPosition, p.timeline)
	})
}

// elect schedules the election of a new leader.
func (p *kubePatroni) elect() {
	if p.k.instant {
		p.lead(p.candidate())
		return
	}
	p.electing = true
	p.k.after(p.k.pace(patroniElect), func() {
		p.electing = false
		p.lead(p.candidate())
	})
}

// candidate returns the first member that can lead, or nil.
func (p *kubePatroni) candidate() *kubeItem {
	for _, it := range p.set.pods {
		if p.member(it.name) != nil && it.rec.Pod.Deleting.IsZero() {
			return it
		}
	}
	return nil
}

// noticeRequest simulates a switchover, if the new object is the cluster's failover key. Patroni
// sees only objects with its labels. In its next loop, the leader hands over if the key names the
// leader and a healthy member. The key is emptied in any case (Patroni 3.0.2: dcs/kubernetes.py,
// manual_failover; ha.py, process_manual_failover_from_leader).
func (p *kubePatroni) noticeRequest(key *kubeItem) {
	k, m := p.k, key.rec.meta()
	if key.table != p.record.table || m.Namespace != p.namespace || m.Name != p.name+"-failover" ||
		!labelsel.Matches(&kube.Selector{MatchLabels: p.set.Labels}, m.Labels) {
		return
	}
	k.after(k.pace(patroniLoop), func() {
		if !k.there(key) {
			return
		}
		if m.Annotations["leader"] == p.leader && m.Annotations["member"] != p.leader {
			p.lead(p.member(m.Annotations["member"]))
		}
		k.setObject(key, func(r *kubeRecord) { r.Object.Annotations = nil })
	})
}

// lead makes a member the leader. A nil member is ignored.
func (p *kubePatroni) lead(it *kubeItem) {
	if it == nil {
		return
	}
	p.leader, p.acquired = it.name, p.k.now()
	p.transitions++
	if p.transitions > 0 {
		p.timeline++
	}
	p.publish()
	for _, member := range p.set.pods {
		if p.member(member.name) != nil && member.rec.Pod.Annotations["status"] != "" {
			p.tell(member)
		}
	}
}

// renew updates the leader records. Real leaders do that every 10 s, and fake ones before each read.
func (k *kubeWorld) renew() {
	now := patroniTime(k.now().Truncate(patroniLoop))
	for _, p := range k.patroni {
		if p.leader != "" && k.there(p.record) && p.record.rec.Object.Annotations["renewTime"] != now {
			p.publish()
		}
	}
}

// publish writes the leader record.
func (p *kubePatroni) publish() {
	k := p.k
	if !k.there(p.record) {
		return
	}
	k.setObject(p.record, func(r *kubeRecord) {
		a := maps.Clone(r.Object.Annotations)
		if a == nil {
			a = map[string]string{}
		}
		if p.leader != "" {
			a["leader"], a["acquireTime"] = p.leader, patroniTime(p.acquired)
			a["transitions"] = fmt.Sprint(p.transitions)
			a["ttl"], a["optime"] = patroniTTL, fmt.Sprint(walPosition)
		}
		a["renewTime"] = patroniTime(k.now().Truncate(patroniLoop))
		r.Object.Annotations = a
	})
}

func patroniTime(t time.Time) string { return t.UTC().Format("2006-01-02T15:04:05.000000+00:00") }
