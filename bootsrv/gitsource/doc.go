// Package gitsource implements [bootsrv.Source] for boot configs in Git repositories.
//
//	git := gitsource.New(gitsource.Config{
//		Egress:      bootsrv.Egress{Hosts: []string{"git.example.com"}, Private: site},
//		Credentials: vault, // looked up as "git.example.com"
//		SSH:         &ssh.ClientConfig{User: "git", Auth: keys, HostKeyCallback: known},
//	})
//	server := bootsrv.New(bootsrv.Config{
//		Sources: map[string]bootsrv.Source{"git+https": git, "git+ssh": git},
//	})
//
// A URL consists of the repository, two slashes, the path of a file, and a branch, tag or commit:
//
//	git+https://git.example.com/site/configs.git//nodes/compute.butane?ref=main
//	git+ssh://git@git.example.com/site/configs.git//nodes/compute.butane?ref=refs/tags/v3
//	git+https://git.example.com/site/configs.git//nodes/compute.butane?ref=9d1a3c0f5e7b2468ace013579bdf02468ace1357
//
// The default ref is the repository's HEAD. A commit hash pins the content, so the server cannot
// substitute anything else.
//
// The repository is not trusted. A fetch reads one commit without its history into memory, and
// returns one regular file. The sizes of the pack and of its unpacked objects are limited. Nothing
// is checked out, no link or submodule is followed, no program is run, and the machine's Git and
// SSH configuration and environment variables are ignored.
//
// See also: package bootsrv for how the content is used, [bootsrv.Egress] for the allowed hosts.
package gitsource
