// Package citest tests the scripts in .ci, which decide whether a run counts as passed.
package citest
