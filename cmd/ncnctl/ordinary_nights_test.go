package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/kube"
)

var ordinaryCluster = fakes.Layout{Masters: 3, Workers: 6}

// passNight calls the timer's command, whatever its exit code, and waits for the next night.
func (o operator) passNight(command string) {
	began := time.Now()
	o.run(strings.Fields(command + " --quiet")...)
	time.Sleep(time.Until(began.Add(24 * time.Hour)))
}

// One worker that cannot be rebooted does not delay security updates on the others.
func TestNightlyContinuesDespiteOneTroubledWorker(t *testing.T) {
	tests := map[string]func(operator){
		"dead": func(o operator) { o.Machine("ncn-w001").PowerOff() },
		"pod without a controller": func(o operator) {
			o.Kubernetes().AddPod(kube.Pod{Meta: kube.Meta{Name: "debug"}, Node: "ncn-w001"})
		},
		"budget that allows nothing": func(o operator) { o.addWebPods(1, kube.PodDisruptionBudget{MinAvailable: "1"}) },
	}
	for name, trouble := range tests {
		t.Run(name, func(t *testing.T) {
			onPlainCluster(t, ordinaryCluster, func(o operator) {
				o.requestReboots("ncn-w001", "ncn-w005", "ncn-w006")
				trouble(o)
				time.Sleep(24 * time.Hour) // the trouble is a day old when the timer runs

				o.passNight(nightly + " --max-unavailable 2")

				require.Equal(o.t, []string{"ncn-w005", "ncn-w006"}, o.listRebooted())
			})
		})
	}
}

// A drain that timed out has left its node unchanged and in service. Once the cause is gone, there
// is nothing for an operator to decide.
func TestNightlyTriesABlockedDrainAgain(t *testing.T) {
	onPlainCluster(t, ordinaryCluster, func(o operator) {
		o.requestReboots("ncn-w001")
		o.addWebPods(1, kube.PodDisruptionBudget{MinAvailable: "1"})
		o.passNight(nightly)

		o.Kubernetes().RemoveBudget("default", "web")
		o.passNight(nightly)

		require.Equal(o.t, []string{"ncn-w001"}, o.listRebooted())
	})
}

// The timer runs on a node that it cannot reboot. After rebooting others, it must not print
// "Nothing was changed".
func TestNightlyOnANodeAdmitsItsReboots(t *testing.T) {
	onPlainCluster(t, ordinaryCluster, func(o operator) {
		o.site.LocalNode = "ncn-m001"
		o.requestReboots("ncn-m001", "ncn-w005")

		code, _, stderr := o.run(strings.Fields(nightly + " --quiet")...)

		require.Contains(o.t, o.listRebooted(), "ncn-w005")
		require.NotContains(o.t, stderr, nothingChanged)
		require.NotEqual(o.t, exitRefused, code)
	})
}

// A node does not survive its reboot, and its Node is deleted. The guide's remedy, skip and
// continue, must get the timer going again (kubereboot/kured#847).
func TestNightlyContinuesAfterALostNodeWasSkipped(t *testing.T) {
	onPlainCluster(t, ordinaryCluster, func(o operator) {
		o.requestReboots("ncn-w001", "ncn-w005")
		time.AfterFunc(time.Minute, o.Machine("ncn-w001").PowerOff)
		o.passNight(nightly)
		o.Kubernetes().RemoveNode("ncn-w001")

		id := o.listJobs()[0].ID
		o.runConfirmed("skip " + id + " ncn-w001 --reason retired")
		o.requestReboots("ncn-w006")
		for range 3 {
			o.runConfirmed("continue " + id + " --detach")
			o.passNight(nightly)
		}

		require.Contains(o.t, o.listRebooted(), "ncn-w006")
	})
}
