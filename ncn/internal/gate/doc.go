// Package gate has two safety checks of every operation on a node: whether the node may go down
// (I1, I15), and is back in service (I17). The checks query only the node and the cluster, so they
// give the same result on every machine and after a resume.
package gate
