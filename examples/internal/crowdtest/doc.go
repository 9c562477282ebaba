// Package crowdtest simulates crowds: eight callers that use one cluster at once, through
// operations, jobs and REST, on one, two or no journals. Processes are killed or run out of time,
// scripts fail, the API goes away, kubelets stop, callers leave nodes drained, and an operator
// uncordons nodes. Package fakes must find no breach of I20 or I22. After the faults, an operator
// follows the advice, until every node serves and the lock table is empty.
//
// A seed fixes the callers and the faults, but not the order of goroutines within one instant.
//
//	make crowds SEEDS=1000
//	make crowds SEED=17     # prints the story of one crowd
//
// The package is in this module because it needs the server.
package crowdtest
