package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/fakes"
	"github.com/ncnkit/lifecycle/internal/test/sample"
	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

func TestPromptShowsEveryDrainSetting(t *testing.T) {
	var standard strings.Builder
	printEvictionPolicy(&console{w: &standard}, nil)

	sample.EachField(t, nil, func(t *testing.T, args ncn.DrainArgs) {
		var text strings.Builder

		printEvictionPolicy(&console{w: &text}, &args)

		require.NotEqual(t, standard.String(), text.String())
	})
}

func TestPromptSaysThatARuleEndsTheProtectionOfPods(t *testing.T) {
	for name, rule := range map[string]kube.Rule{
		"unmanaged": {Unmanaged: true},
		"delete":    {Action: kube.Delete, Reason: "agreed"},
	} {
		t.Run(name, func(t *testing.T) {
			var text strings.Builder

			printEvictionPolicy(&console{w: &text}, &ncn.DrainArgs{Namespaces: map[string]kube.Rule{"batch": rule}})

			require.Contains(t, text.String(), "Pods in namespace batch are not protected")
		})
	}
}

func TestFlagsTurnOffTheSitesDrainSettings(t *testing.T) {
	const startsFirst, keepsData, skips = "waiting up to 5m0s", "emptyDir data block", "namespace ci will not"
	for flag, turnedOff := range map[string]string{
		"--drain-start-first 0":        startsFirst,
		"--drain-keep-empty-dir=false": keepsData,
		"--drain-without namespaces":   skips,
	} {
		t.Run(flag, func(t *testing.T) {
			onPlainCluster(t, fakes.Layout{Kubeadm: true, Masters: 1, Workers: 2}, func(o operator) {
				o.site.Drain = ncn.DrainArgs{
					StartFirst: lifecycle.Duration(5 * time.Minute), KeepEmptyDir: true,
					Namespaces: map[string]kube.Rule{"ci": {Action: kube.Skip}},
				}

				stdout, _ := o.expectNoChange(exitOK, "reboot worker1 --dry-run "+flag)

				for _, text := range []string{startsFirst, keepsData, skips} {
					require.Equal(o.t, text != turnedOff, strings.Contains(stdout, text), "%q in %s", text, stdout)
				}
			})
		})
	}
}

func TestPromptNamesTheSettingsThatAreTurnedOff(t *testing.T) {
	var text strings.Builder

	printEvictionPolicy(&console{w: &text}, &ncn.DrainArgs{Without: []string{"startFirst", "mustFinish"}})

	require.Contains(t, text.String(), "Ignoring the site's drain settings: startFirst, mustFinish\n")
	require.NotContains(t, text.String(), "without")
}

func TestNoDrainEvictsNothingAtASiteWithADrainPolicy(t *testing.T) {
	onPlainCluster(t, fakes.Layout{Workers: 2}, func(o operator) {
		o.addWebPods(1, kube.PodDisruptionBudget{MinAvailable: "1"})
		o.site.Drain = ncn.DrainArgs{
			MustFinish: []string{"app=web"},
			Namespaces: map[string]kube.Rule{"default": {Action: kube.Delete, Reason: "agreed"}},
		}
		const reboot = "reboot ncn-w001 --confirm ncn-w001 --no-drain"

		o.expectNoChange(exitRefused, reboot)
		_, stderr := o.expect(exitOK, reboot+" --drain-without mustFinish")

		require.Contains(o.t, stderr, "no pods will be evicted")
		for _, call := range o.Calls() {
			require.NotContains(o.t, []fakes.Op{fakes.KubeEvict, fakes.KubeDeletePod}, call.Op)
		}
	})
}
