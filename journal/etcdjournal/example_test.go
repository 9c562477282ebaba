package etcdjournal_test

import (
	"context"
	"log"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/job"
	"github.com/ncnkit/lifecycle/journal/etcdjournal"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/sshrun"
)

// Each controller runs this program. When one dies, another continues its jobs.
func Example() {
	j := etcdjournal.New(etcdjournal.Config{
		Endpoints:   []string{"https://etcd-1:2379", "https://etcd-2:2379", "https://etcd-3:2379"},
		Credentials: lifecycle.NewCredentialsFile("credentials.json"),
	})
	defer j.Close()
	ssh := sshrun.New(sshrun.Config{KeyFile: "id_ed25519", KnownHosts: "known_hosts", SharedKeys: j})
	defer ssh.Close()

	site := &ncn.Site{Journal: j, Exec: ssh} // and the other transports
	if err := job.New(j, ncn.Kind(site)).Serve(context.Background()); err != nil {
		log.Print(err)
	}
}
