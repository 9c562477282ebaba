package sitetemplate

import (
	"cmp"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"k8s.io/client-go/tools/clientcmd"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/kube/kubeclient"
)

// suggestClusterName returns "prod" for contexts such as admin@prod and arn:aws:eks:…:cluster/prod.
func suggestClusterName(kind string) string {
	_, context, _ := findKubectlConfig("") // recordKubeCluster reports the error
	name := context[strings.LastIndexAny(context, "@/")+1:]
	usesKubectl := kind == "kubernetes" || kind == "netboot"
	if usesKubectl && clusterName.MatchString(name) {
		return name
	}
	return kind
}

var kubeconfigLine = regexp.MustCompile(`(?m)^kubeconfig: (.*)$`)

// recordKubeCluster sets the keys of a template that name its Kubernetes cluster.
func recordKubeCluster(text []byte, cluster string) ([]byte, error) {
	line := kubeconfigLine.FindSubmatch(text)
	if line == nil {
		return text, nil
	}

	path, context, err := findKubectlConfig(cluster)
	if err != nil {
		return nil, err
	}
	if path != "" {
		text = setKey(text, "kubeconfig", path)
	}

	// The template's own path may be usable, such as admin.conf on a CSM master.
	id, err := kubeclient.ReadIdentity(kubeclient.Config{Kubeconfig: cmp.Or(path, string(line[1])), Context: context})
	if err != nil && context != "" {
		return nil, lifecycle.Invalid.Errorf("%s: %w; repair it, or set KUBECONFIG to another file", path, err)
	}
	if err == nil {
		identity := id.Server // for a cluster without its own CA; sitefile.Load accepts both forms
		if len(id.CAFingerprints) > 0 {
			identity = id.CAFingerprints[0] // unlike the URL, it is the same on every master
		}
		text = setKey(text, "kubeContext", id.Context)
		text = setKey(text, "kubeIdentity", identity)
	}
	return text, nil
}

// findKubectlConfig returns the absolute path of the kubeconfig that has kubectl's current context,
// and the name of that context. If there is no current context, the name is empty, and the path
// is the first file in $KUBECONFIG, if any.
//
// It is an error if a context that is named siteName leads to another cluster.
func findKubectlConfig(siteName string) (path, context string, err error) {
	files, err := listKubeconfigsInEnv()
	if err != nil {
		return "", "", err
	}
	if len(files) > 0 {
		path = files[0]
	} else if home, err := os.UserHomeDir(); err == nil {
		files = []string{filepath.Join(home, ".kube", "config")}
	}

	merged, err := (&clientcmd.ClientConfigLoadingRules{Precedence: files}).Load()
	if err != nil {
		return "", "", lifecycle.Invalid.Errorf("%w; set KUBECONFIG to the kubeconfig of the cluster", err)
	}
	current := merged.Contexts[merged.CurrentContext]
	if current == nil && len(merged.Contexts) > 1 {
		return "", "", lifecycle.Invalid.Errorf("kubectl has no current context: " +
			"select the cluster with `kubectl config use-context NAME`")
	}
	if current == nil {
		return path, "", nil
	}
	if namesake := merged.Contexts[siteName]; namesake != nil && namesake.Cluster != current.Cluster {
		return "", "", lifecycle.Invalid.Errorf("kubectl's current context is %s, but the context %s leads to "+
			"another cluster: run `kubectl config use-context %[2]s`, or give the cluster another name",
			merged.CurrentContext, siteName)
	}

	// kubectl takes each name from the first file that has it, but a site file names only one file.
	path = current.LocationOfOrigin
	cluster, user := merged.Clusters[current.Cluster], merged.AuthInfos[current.AuthInfo]
	isClusterElsewhere := cluster != nil && cluster.LocationOfOrigin != path
	isUserElsewhere := user != nil && user.LocationOfOrigin != path
	if isClusterElsewhere || isUserElsewhere {
		return "", "", lifecycle.Invalid.Errorf("the context %s is spread over several files of KUBECONFIG: "+
			"save the output of `kubectl config view --minify --flatten`, and set KUBECONFIG to that file",
			merged.CurrentContext)
	}
	return path, merged.CurrentContext, nil
}

// listKubeconfigsInEnv returns the absolute paths of the files in $KUBECONFIG.
func listKubeconfigsInEnv() (files []string, _ error) {
	for _, file := range filepath.SplitList(os.Getenv("KUBECONFIG")) {
		if file == "" {
			continue
		}
		absolute, err := filepath.Abs(file)
		if err != nil {
			return nil, lifecycle.Invalid.Errorf("KUBECONFIG: %w", err)
		}
		files = append(files, absolute)
	}
	return files, nil
}
