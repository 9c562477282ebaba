// Package backuptest tests implementations of [backup.Store]. It does not import testing, so that a
// command can run the tests against a real store too.
//
//	func TestConformance(t *testing.T) {
//		store := dirstore.New(dirstore.Config{Dir: t.TempDir()})
//		backuptest.Run(t.Context(), t, store, backuptest.Config{})
//	}
//
// The suite writes and removes objects under Config.Prefix only.
package backuptest
