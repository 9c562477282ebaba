// Package scaletest checks that the cost of an operation depends on neither the age of the journal
// nor the size of the cluster. The tests count calls and records. The benchmarks repeat them at
// full size: see make -C internal/test bench.
package scaletest
