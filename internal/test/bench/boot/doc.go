// Package boot compares package bootsrv with nginx and with a bare net/http handler, in one run:
// `make -C internal/test bench`. Servers and clients are separate processes on loopback. The tests
// log their results and enforce no thresholds.
package boot
