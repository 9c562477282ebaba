// Command etcdmember is etcd itself, with its flags, and two commands for the tests:
//
//	etcdmember write ENDPOINT…    writes the keys w/0, w/1, … every 10 ms, and prints each that was acknowledged
//	etcdmember read ENDPOINT…     prints these keys
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdmain"
	"go.uber.org/zap"
)

func main() {
	var err error
	switch {
	case len(os.Args) > 2 && os.Args[1] == "write":
		err = writeKeysForever(os.Args[2:])
	case len(os.Args) > 2 && os.Args[1] == "read":
		err = printWrittenKeys(os.Args[2:])
	default:
		etcdmain.Main(os.Args)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func writeKeysForever(endpoints []string) error {
	client, err := clientv3.New(clientv3.Config{
		Endpoints: endpoints, Logger: zap.NewNop(), DialKeepAliveTime: time.Second, DialKeepAliveTimeout: time.Second,
	})
	if err != nil {
		return err
	}

	tick := time.NewTicker(10 * time.Millisecond)
	for i := 0; ; i++ {
		key := fmt.Sprintf("w/%d", i)
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		if _, err := client.Put(ctx, key, key); err == nil {
			fmt.Println(key)
		}
		cancel()
		<-tick.C
	}
}

func printWrittenKeys(endpoints []string) error {
	client, err := clientv3.New(clientv3.Config{Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		return err
	}
	defer func() { _ = client.Close() }()

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	keys, err := client.Get(ctx, "w/", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return err
	}

	for _, kv := range keys.Kvs {
		fmt.Println(string(kv.Key))
	}
	return nil
}
