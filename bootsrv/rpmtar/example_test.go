package rpmtar_test

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"context"
	"fmt"
	"os"

	"github.com/ncnkit/lifecycle/bootsrv/rpmtar"
)

func ExampleNew() {
	rpm, err := os.Open("testdata/sample-w19.zstdio.rpm")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer rpm.Close()
	var tarball bytes.Buffer
	c := rpmtar.New(rpmtar.Config{MaxBytes: 1 << 30})
	if err := c.Convert(context.Background(), rpm, &tarball); err != nil {
		fmt.Println(err)
		return
	}
	zip, _ := gzip.NewReader(&tarball)
	first, _ := tar.NewReader(zip).Next()
	fmt.Println(first.Name, first.FileInfo().Mode(), first.Uname, first.Gname)
	// Output: etc/sample.conf -rw-r----- root adm
}
