// Package bench compares this module with its peers, in one run: `make -C internal/test bench`. Figures are told,
// and not judged; docs/design/benchmarks.md has the latest figures, with machine and date.
package bench
