// Package clientgo tests fakekube and kubeclient against the full clientset and the informers of
// client-go. The quick tests do without those, which take minutes to compile.
package clientgo
