// Package boot compares package bootsrv with nginx and with a bare net/http handler, in one run:
// `make -C internal/test bench`. Servers and clients are processes of their own, on loopback; figures are told, and
// not judged.
package boot
