// Package compattest checks that this version resumes the jobs that a release left interrupted.
//
// Each file in testdata/journals/VERSION is a journal directory, as journal.Dir wrote it, in txtar
// format. The test brings the fakes to the same interruption, replaces the new journal with the
// stored one, and resumes the job. Steps may change, but a removed JSON key fails the test.
//
// Never change the journals of a published release: change the code so that it resumes them. Before
// a release, set currentVersion in the test and write that release's journals:
//
//	go test ./internal/test/compattest -update
package compattest
