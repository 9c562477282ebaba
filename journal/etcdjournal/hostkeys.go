package etcdjournal

import (
	"context"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/ncnkit/lifecycle"
)

// SetHostKeys replaces the SSH host keys of a node for all controllers. With [Journal.HostKeys],
// it makes the journal a store for sshrun.Config.SharedKeys. The keys are in authorized_keys
// format.
func (j *Journal) SetHostKeys(ctx context.Context, node lifecycle.Node, keys []string) error {
	if err := lifecycle.CheckName(node.Name); err != nil {
		return lifecycle.Wrap(err, node.Name)
	}

	put := clientv3.OpPut(j.keys.hostKeysKey(node.Name), strings.Join(keys, "\n"))
	_, _, err := j.commitTxn(ctx, clientv3.OpTxn(nil, []clientv3.Op{put}, nil))
	return lifecycle.Wrap(err, node.Name)
}

// HostKeys returns the keys that [Journal.SetHostKeys] last stored for the node, if any.
func (j *Journal) HostKeys(ctx context.Context, node lifecycle.Node) ([]string, error) {
	resp, err := j.getWithRetry(ctx, j.keys.hostKeysKey(node.Name))
	if err != nil {
		return nil, lifecycle.Wrap(err, node.Name)
	}
	if len(resp.Kvs) == 0 {
		return nil, nil
	}
	return strings.FieldsFunc(string(resp.Kvs[0].Value), func(r rune) bool { return r == '\n' }), nil
}
