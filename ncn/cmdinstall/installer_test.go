package cmdinstall_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/internal/test/leasetest"
	"github.com/ncnkit/lifecycle/ncn"
	"github.com/ncnkit/lifecycle/ncn/cmdinstall"
)

func sh(script string, args ...string) []string { return append([]string{"sh", "-c", script}, args...) }

func prints(text string) []string { return []string{"printf", "%s", text} }

func newConfig(status string) cmdinstall.Config {
	return cmdinstall.Config{Arm: []string{"true"}, Disarm: []string{"true"}, Status: prints(status)}
}

func newOrder() ncn.InstallOrder {
	return ncn.InstallOrder{ID: "o1", Node: lifecycle.Node{Name: "n1", Role: lifecycle.Worker, Addr: "10.0.0.1"}}
}

const rocky9 = `{"armed": true, "image": {"path": "rocky", "version": "9"}}`

func TestStatusIsReadFromAWordOrJSON(t *testing.T) {
	tests := map[string]ncn.BootSettings{
		"armed\n":          {Armed: true},
		"disarmed\r\n":     {},
		`{"armed": false}`: {},
		rocky9:             {Armed: true, Image: ncn.ImageRef{Path: "rocky", Version: "9"}},
	}

	for text, want := range tests {
		t.Run(text, func(t *testing.T) {
			status, err := cmdinstall.New(newConfig(text)).Status(t.Context(), newOrder().Node)

			require.NoError(t, err)
			require.Equal(t, ncn.InstallStatus{Next: want}, status)
		})
	}
}

func TestUnknownStatusIsNeverDisarmed(t *testing.T) {
	tests := []string{
		"", "no", "not armed", "disarmed\narmed", "{}", "null", "false", `{"armed": null}`, `{"armed": "false"}`,
		`{"armed": false} {"armed": true}`, `{"armed": false, "error": "no such host"}`,
	}

	for _, text := range tests {
		t.Run(text, func(t *testing.T) {
			installer := cmdinstall.New(newConfig(text))

			_, err := installer.Status(t.Context(), newOrder().Node)
			require.ErrorIs(t, err, lifecycle.Internal, text)
			require.ErrorIs(t, installer.Disarm(t.Context(), newOrder().Node), lifecycle.Internal, text)
		})
	}
}

func TestStatusThatFailsOrHangsIsUnavailable(t *testing.T) {
	for _, script := range []string{"echo disarmed; exit 1", "echo disarmed; sleep 600"} {
		t.Run(script, func(t *testing.T) {
			installer := cmdinstall.New(cmdinstall.Config{Status: sh(script), Timeout: 100 * time.Millisecond})

			_, err := installer.Status(t.Context(), newOrder().Node)

			require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), err)
		})
	}
}

func TestCheckRefusesWhatArmCouldNotDo(t *testing.T) {
	type config = cmdinstall.Config
	image := func(version, status string, check []string) func(*config, *ncn.InstallOrder) {
		return func(c *config, o *ncn.InstallOrder) {
			o.Image, c.Status, c.Check = &ncn.ImageRef{Path: "rocky", Version: version}, prints(status), check
		}
	}
	tests := map[string]struct {
		change func(*config, *ncn.InstallOrder)
		want   lifecycle.Kind
	}{
		"all is well":       {func(*config, *ncn.InstallOrder) {}, ""},
		"no disarm":         {func(c *config, _ *ncn.InstallOrder) { c.Disarm = nil }, lifecycle.Invalid},
		"no status":         {func(c *config, _ *ncn.InstallOrder) { c.Status = nil }, lifecycle.Invalid},
		"a missing program": {func(c *config, _ *ncn.InstallOrder) { c.Arm = []string{"/no/such"} }, lifecycle.Invalid},
		"a bad timeout":     {func(c *config, _ *ncn.InstallOrder) { c.Timeout = -1 }, lifecycle.Invalid},
		"a bad status":      {func(c *config, _ *ncn.InstallOrder) { c.Status = prints("?") }, lifecycle.Internal},
		"check refuses":     {func(c *config, _ *ncn.InstallOrder) { c.Check = sh("exit 1") }, lifecycle.Precondition},
		"check says later":  {func(c *config, _ *ncn.InstallOrder) { c.Check = sh("exit 75") }, lifecycle.Unavailable},
		"OSDs":              {func(_ *config, o *ncn.InstallOrder) { o.KeepsData = true }, lifecycle.Precondition},
		"a configuration":   {func(_ *config, o *ncn.InstallOrder) { o.Configuration = "x" }, lifecycle.Invalid},

		"the image is set":         {image("9", rocky9, nil), ""},
		"arm can set the image":    {image("10", rocky9, prints("can-set-image\n")), ""},
		"check ignores the image":  {image("10", rocky9, []string{"true"}), lifecycle.Precondition},
		"status reports no images": {image("10", "armed", prints("can-set-image")), lifecycle.Precondition},
	}

	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			cfg, order := newConfig("disarmed"), newOrder()
			tt.change(&cfg, &order)

			err := cmdinstall.New(cfg).Check(t.Context(), order)

			require.Equal(t, tt.want, lifecycle.KindOf(err), err)
		})
	}
}

// The commands succeed, but the status command always prints the same text.
func TestArmAndDisarmAreVerified(t *testing.T) {
	ctx, order := t.Context(), newOrder()
	require.ErrorIs(t, cmdinstall.New(newConfig("disarmed")).Arm(ctx, order), lifecycle.Internal)
	require.ErrorIs(t, cmdinstall.New(newConfig("armed")).Disarm(ctx, order.Node), lifecycle.Internal)

	order.Image = &ncn.ImageRef{Path: "rocky", Version: "9"}
	require.NoError(t, cmdinstall.New(newConfig(rocky9)).Arm(ctx, order))
	order.Image.Version = "10"
	require.ErrorIs(t, cmdinstall.New(newConfig(rocky9)).Arm(ctx, order), lifecycle.Internal)
}

func TestOrderIsInTheEnvironment(t *testing.T) {
	t.Setenv("HOME", "/home/op")
	t.Setenv("TOKEN", "of the controller")
	file := filepath.Join(t.TempDir(), "env")
	cfg, order := newConfig(rocky9), newOrder()
	cfg.Arm = sh(`printf '%s|' "$NODE" "$NODE_ROLE" "$NODE_ADDR" "$NODE_UUID" "$ORDER_ID" "$IMAGE_PATH" `+
		`"$IMAGE_VERSION" "$ERASE_DISKS" "$KEEP_DISKS" "$HOME" "$TOKEN" "$1" >"$0"`, file, "$NODE")
	order.UUID, order.Image = "u", &ncn.ImageRef{Path: "rocky", Version: "9"}
	order.Erase, order.Keep = []ncn.Disk{{ID: "wwn-1"}, {ID: "serial-a $(b)"}}, []ncn.Disk{{ID: "wwn-3"}}

	require.NoError(t, cmdinstall.New(cfg).Arm(t.Context(), order))

	got, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Equal(t, "n1|worker|10.0.0.1|u|o1|rocky|9|wwn-1\nserial-a $(b)|wwn-3|/home/op||$NODE|", string(got))
}

func TestOwnerWithoutLeaseRunsNoCommand(t *testing.T) {
	file := filepath.Join(t.TempDir(), "ran")
	cfg := newConfig("armed")
	cfg.Arm, cfg.Disarm = []string{"touch", file}, []string{"touch", file}
	installer := cmdinstall.New(cfg)

	for _, call := range []func(context.Context) error{
		func(ctx context.Context) error { return installer.Arm(ctx, newOrder()) },
		func(ctx context.Context) error { return installer.Disarm(ctx, newOrder().Node) },
	} {
		require.ErrorIs(t, leasetest.RunPaused(t.Context(), call), lifecycle.Conflict)
		require.NoFileExists(t, file)
	}
}

// The outputs are those of hammer-cli-foreman (host.rb, InfoCommand) and Cobbler 3.3 (cli.py,
// to_string_from_fields).
func TestDocumentedStatusCommandsReadTheirPrograms(t *testing.T) {
	if _, err := exec.LookPath("jq"); err != nil {
		t.Skip("the documented status commands are NOT checked; install jq:", err)
	}
	doc, err := os.ReadFile("../../docs/reference/installers.md")
	require.NoError(t, err)
	blocks := strings.Split(string(doc), "```yaml\ncommands:\n")[1:]

	tests := []struct{ program, format, yes, no string }{
		{"hammer", `{"Managed": true, "Operating system": {"Build": FLAG}}`, "true", "false"},
		{"cobbler", "Name                           : n1\nNetboot Enabled                : FLAG", "True", "False"},
	}

	for i, tt := range tests {
		t.Run(tt.program, func(t *testing.T) {
			block, _, _ := strings.Cut(blocks[i], "```")
			var cfg cmdinstall.Config
			require.NoError(t, yaml.Unmarshal([]byte(block), &cfg))
			status := func(body string) (ncn.InstallStatus, error) {
				command := sh(tt.program + "() { " + body + "; }; " + cfg.Status[2])
				return cmdinstall.New(cmdinstall.Config{Status: command}).Status(t.Context(), newOrder().Node)
			}

			for flag, wantArmed := range map[string]bool{tt.yes: true, tt.no: false} {
				got, err := status("echo '" + strings.Replace(tt.format, "FLAG", flag, 1) + "'")
				require.NoError(t, err)
				require.Equal(t, wantArmed, got.Next.Armed, flag)
			}

			response := "echo '" + strings.Replace(tt.format, "FLAG", tt.no, 1) + "'"
			for _, failing := range []string{"false", response + "; false"} {
				_, err := status(failing)
				require.Equal(t, lifecycle.Unavailable, lifecycle.KindOf(err), failing)
			}

			// Only the commands for Foreman also report failed installations, and have a check.
			if tt.program != "hammer" {
				return
			}
			failed, err := status(
				`echo '{"Operating system": {"Build": false}, "Status": {"Build Status": "Installation error"}}'`)
			require.NoError(t, err)
			require.Equal(t, ncn.InstallFailed, failed.Stage)

			for body, want := range map[string]lifecycle.Kind{
				response: "", "false": lifecycle.Unavailable, "true": lifecycle.Precondition,
				`echo '{"Managed": false}'`: lifecycle.Precondition,
			} {
				own := newConfig("disarmed")
				own.Check = sh(tt.program + "() { " + body + "; }; " + cfg.Check[2])
				require.Equal(t, want, lifecycle.KindOf(cmdinstall.New(own).Check(t.Context(), newOrder())), body)
			}
		})
	}
}
