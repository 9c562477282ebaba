// Package bench compares this module with similar tools: `make -C internal/test bench`. The tests
// log their results and enforce no thresholds. docs/design/benchmarks.md has the latest results.
package bench
