// Package gate has the three questions that every operation asks about a node: may the node go down
// (I1, I15), can it return (I16), and is it back (I17). The answers come from the node and the
// cluster, so they are the same on every machine and after a resume.
package gate
