package kubeadm_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/kubeadm"
)

func TestPlanRefusesFlagsThatAJoinWouldDrop(t *testing.T) {
	const (
		server = "kube-apiserver"
		audit  = "--audit-policy-file"
		edit   = audit + "=/hunter2"
		args   = "{extraArgs: [{name: audit-policy-file, value: /hunter2}]}"
	)
	for name, c := range map[string]struct {
		pod, flag, config, lost string
		outline                 *ncn.Outline
	}{
		"a plain master":    {pod: server, flag: "--service-account-issuer=https://k\n- --etcd-cafile=/ca"},
		"a plain etcd":      {pod: "etcd", flag: "--data-dir=/d\n- --peer-trusted-ca-file=/ca"},
		"a comment":         {pod: server, flag: "--v=2\n#- " + edit},
		"in v1beta4":        {pod: server, flag: edit, config: "apiServer: " + args},
		"in v1beta3":        {pod: server, flag: edit, config: "apiServer: {extraArgs: {audit-policy-file: /hunter2}}"},
		"in etcd's section": {pod: "etcd", flag: edit, config: "etcd: {local: " + args + "}"},
		"nothing is erased": {pod: server, flag: edit, outline: &ncn.Outline{Answers: true, Serves: true}},
		"half built":        {pod: server, flag: edit, outline: &ncn.Outline{Answers: true, Erases: true}},
		"edited by hand":    {pod: server, flag: edit, lost: audit},
		"in two words":      {pod: "kube-scheduler", flag: "'--config'\n- '/hunter2'", lost: "--config"},
		"in another section": {
			pod: "kube-controller-manager", flag: edit, config: "apiServer: " + args, lost: audit,
		},
		"one of two": {
			pod: server, flag: edit + "\n- --encryption-provider-config=/e", config: "apiServer: " + args,
			lost: "--encryption-provider-config",
		},
	} {
		t.Run(name, func(t *testing.T) {
			l := newLab(t, lifecycle.Master)
			l.serve()
			l.task.Outline.Serves = true
			if c.outline != nil {
				l.task.Outline = *c.outline
			}
			l.write("n/etc/kubernetes/manifests/"+c.pod+".yaml", "command:\n- "+c.flag+"\n")
			l.write("cluster/kubeadm-config", l.read("cluster/kubeadm-config")+c.config)
			var err error
			l.task.Outline.Note, err = kubeadm.Note(t.Context(), l.task)
			require.NoError(t, err)

			_, err = l.plan()
			if c.lost == "" {
				require.NoError(t, err)
				return
			}
			require.ErrorIs(t, err, lifecycle.Precondition)
			require.ErrorContains(t, err, "("+c.pod+" "+c.lost+")")
			require.NotContains(t, err.Error(), "hunter2")
		})
	}
}
