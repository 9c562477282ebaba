package main

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle/kube"
	"github.com/ncnkit/lifecycle/ncn"
)

// printEvictionPolicy tells the user what a drain does to pods. args may be nil.
func printEvictionPolicy(w *console, args *ncn.DrainArgs) {
	if args == nil {
		args = &ncn.DrainArgs{}
	}
	if len(args.MustFinish) > 0 {
		w.printf("Pods that match %s must finish first.", strings.Join(args.MustFinish, " or "))
	}
	if args.Default.Action == kube.Skip && len(args.Namespaces) == 0 {
		w.printf("WARNING: no pods will be evicted. They go down with their node, " +
			"regardless of PodDisruptionBudgets.")
		return
	}

	data := "Data in emptyDir volumes is lost."
	if args.KeepEmptyDir {
		data = "Pods with emptyDir data block the drain."
	}
	w.printf("Pods will be evicted, except DaemonSet pods. %s", data)
	if args.StartFirst > 0 {
		w.printf("Where possible, a Deployment's last pod is replaced first, waiting up to %v.", args.StartFirst)
	}

	others := "any namespace"
	for _, namespace := range slices.Sorted(maps.Keys(args.Namespaces)) {
		printDrainRule(w, "namespace "+namespace, args.Namespaces[namespace])
		others = "any other namespace"
	}
	printDrainRule(w, others, args.Default)
	if len(args.Without) > 0 {
		w.printf("Ignoring the site's drain settings: %s", strings.Join(args.Without, ", "))
	}
	printOtherDrainSettings(w, args, "mustFinish", "keepEmptyDir", "startFirst", "namespaces", "default", "without")
}

func printDrainRule(w *console, where string, rule kube.Rule) {
	if rule.Unmanaged {
		w.printf("Pods without a controller in %s will be evicted and not recreated.", where)
	}
	switch rule.Action {
	case kube.Skip:
		w.printf("Pods in %s will not be evicted.", where)
	case kube.Delete:
		w.printf("Pods in %s will be deleted despite PodDisruptionBudgets (%s).", where, rule.Reason)
	}
	if rule.Unmanaged || rule.Action == kube.Delete {
		w.printf("Pods in %s are not protected, even if they would lose work or fail their Job.", where)
	}
}

// printOtherDrainSettings prints the settings that have no sentence of their own.
func printOtherDrainSettings(w *console, args *ncn.DrainArgs, described ...string) {
	var settings map[string]json.RawMessage
	text, _ := json.Marshal(args) // the job stores the same JSON
	_ = json.Unmarshal(text, &settings)
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if !slices.Contains(described, name) {
			w.printf("Drain setting %s: %s", name, strings.Trim(string(settings[name]), `"`))
		}
	}
}
