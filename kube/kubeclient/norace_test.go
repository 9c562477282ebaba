//go:build !race

package kubeclient_test

const raceSlowdown = 1
