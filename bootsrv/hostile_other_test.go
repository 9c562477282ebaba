//go:build !linux

package bootsrv_test

import "testing"

func createSpecialFiles(testing.TB, string) {}
