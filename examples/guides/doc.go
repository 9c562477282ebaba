// Package guides has the Go code that README.md and the pages in docs show or link to. Its test
// files compile and run that code. After a change, copy the code into the pages:
//
//	go test ./internal/test/docstest -run TestDocsShowCompiledCode -update
package guides
