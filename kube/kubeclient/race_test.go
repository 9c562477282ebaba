//go:build race

package kubeclient_test

// The race detector makes a run ten times as long.
const raceSlowdown = 10
