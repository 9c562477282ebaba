// Package restic compares the CPU time of `ncnctl backup` and `ncnctl restore` with restic's:
// `make -C internal/test bench-restic`. The test logs its results and enforces no thresholds.
//
// Both programs use the same sshd on loopback. ncnctl reads and writes the node's files through it,
// and has a local store. restic reads and writes the same files directly, and reaches its
// repository through SFTP. So the data crosses SSH in both cases, and the figures include both
// ends. They leave out the fake API server, and the kernel threads that write to disk.
package restic
