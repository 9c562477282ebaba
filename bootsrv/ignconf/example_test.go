package ignconf_test

import (
	"fmt"

	"github.com/ncnkit/lifecycle/bootsrv/ignconf"
)

func ExampleCompiler_Compile() {
	c := ignconf.New(ignconf.Config{})
	compiled, err := c.Compile("hostname.butane", []byte(`
variant: fcos
version: 1.5.0
storage:
  files:
    - path: /etc/hostname
      contents:
        inline: n0001
`))
	fmt.Printf("%s %v\n", compiled, err)

	_, err = c.Compile("hostname.butane",
		[]byte("variant: fcos\nversion: 1.5.0\nstorage:\n  files:\n    - path: hostname\n"))
	fmt.Println(err)
	// Output:
	// {"ignition":{"version":"3.4.0"},"storage":{"files":[{"path":"/etc/hostname","contents":{"compression":"","source":"data:,n0001"}}]}} <nil>
	// hostname.butane is refused: line 5, column 13, storage.files.0.path: path not absolute
}

func ExampleCompiler_Warnings() {
	c := ignconf.New(ignconf.Config{})
	findings, err := c.Warnings("n0001.ign", []byte(`{"ignition": {"version": "3.4.0"}, "storage": {"flies": []}}`))
	fmt.Println(findings, err)
	// Output: [line 1, column 48, storage.flies: unused key flies] <nil>
}
