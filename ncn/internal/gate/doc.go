// Package gate implements two safety checks that every operation on a node uses: whether the node
// may go down (I1, I15), and whether it is back in service (I17). The checks query only the node
// and the cluster, so they give the same result on every machine and after a resume.
package gate
