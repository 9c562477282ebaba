// Package cmdinstall is an [ncn.Installer] that runs a site's own commands, for a provisioning
// system such as Foreman or Cobbler.
//
// That system decides which disks it erases, so the disks of a plan are not enforced: a node with
// other disks needs consent for each (see [ncn.Loss]). The system must also disarm the node when
// the installation ends, or a node that boots from the network first is installed again and again.
//
// # The commands
//
// Each command runs on the controller, without a shell, and is killed after [Config].Timeout or
// when the driver dies. Commands for different nodes run concurrently. The journal keeps the end of
// a failed command's standard error, so a command must print no secrets.
//
//   - Status changes nothing, and prints the word "armed" if the node's next network boot installs
//     a system, or else "disarmed". To report the image of that installation too, Status prints
//     {"armed": false, "image": {"path": "rocky", "version": "9"}}. Any other output is an error.
//   - Arm and Disarm must be safe to repeat, and must not restart the node. Status must show their
//     effect when they end.
//   - Check is optional, and changes nothing. Exit status 0 accepts the order, 75 means "try again
//     later", and any other refuses the order, with the reason on standard error.
//
// After a failed installation, Status can add "failure": "the reason" to its JSON, which fails the
// run, also if the node boots. Disarm must keep the failure. Add "order" with the ORDER_ID of that
// installation if you can: otherwise the failure must end when the next installation begins.
//
// An order for an image is accepted if Status shows that image already. To install other images,
// Status must report images, and Check must print the line "can-set-image" if Arm can set the
// order's image.
//
// The environment has a standard PATH, the HOME of this process, and:
//
//	NODE           the node's name in the inventory
//	NODE_ROLE      master, worker or storage
//	NODE_ADDR      the node's address for SSH; may be empty
//
// Check and Arm also get these variables, each of which may be empty:
//
//	ORDER_ID       unique for the run
//	IMAGE_PATH     the image to install; empty for the one that the node is set to
//	IMAGE_VERSION
//	NODE_UUID      the machine's DMI UUID
//	ERASE_DISKS    the IDs of the disks that may be erased, one per line
//	KEEP_DISKS     the IDs of the disks that should survive, one per line
//
// # Foreman and Cobbler
//
// The following lines for a site file were compared with the sources of hammer, Foreman and Cobbler
// 3.3. They have not been run against these programs.
//
// Foreman has a build flag. Only a managed host gets boot files, so Check asks for that. Append
// your domain to $NODE if Foreman's names have one. hammer reads its login from ~/.hammer. The
// failure of an installation is recognized only if hammer answers in English.
//
//	commands:
//	  arm: [sh, -c, 'hammer host update --name "$NODE" --build true']
//	  disarm: [sh, -c, 'hammer host update --name "$NODE" --build false']
//	  check:
//	    - sh
//	    - -c
//	    - >-
//	      host=$(hammer --output json host info --name "$NODE") || exit 75;
//	      [ "$(printf '%s' "$host" | jq .Managed)" = true ] || { echo "the host is not managed" >&2; exit 1; }
//	  status:
//	    - sh
//	    - -c
//	    - >-
//	      host=$(hammer --output json host info --name "$NODE") &&
//	      printf '%s' "$host" | jq '{armed: ."Operating system".Build} +
//	      if .Status."Build Status" == "Installation error" then {failure: "see Foreman"} else {} end'
//
// Cobbler has a netboot flag. Keep the setting pxe_just_once, and the call at the end of the
// installation that clears the flag. These lines report no failed installation.
//
//	commands:
//	  arm: [sh, -c, 'cobbler system edit --name="$NODE" --netboot-enabled=true']
//	  disarm: [sh, -c, 'cobbler system edit --name="$NODE" --netboot-enabled=false']
//	  status:
//	    - sh
//	    - -c
//	    - >-
//	      report=$(cobbler system report --name="$NODE") &&
//	      printf '%s\n' "$report" |
//	      sed -n 's/^Netboot Enabled *: True$/armed/p; s/^Netboot Enabled *: False$/disarmed/p'
package cmdinstall
