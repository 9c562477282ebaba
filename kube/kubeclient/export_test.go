package kubeclient

import "time"

// Functions for fuzz tests.
var (
	PodChange = decodePodEvent
	Decode    = decodeResponse
)

func init() { authRetryDelay = time.Millisecond }

// Path returns the path of the URL for an object.
func Path(group, version, namespace, resource, name string) (string, error) {
	return resourceRef{group: group, version: version, namespace: namespace, resource: resource, name: name}.urlPath()
}
