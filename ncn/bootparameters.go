package ncn

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/ncnkit/lifecycle"
	"github.com/ncnkit/lifecycle/bss"
)

// SetBootParameters sets the image that a node boots next, with [Image], and values for all nodes, with [GlobalData]. One of the
// two options is required. Every write is read back.
//
// Errors: Invalid, NotFound, Precondition (the image does not fit the [Wipe] of a storage node), Conflict (another program keeps
// overwriting the change), Unavailable.
func SetBootParameters(ctx context.Context, h Host, opts ...Option) error {
	return h.run(ctx, "ncn.SetBootParameters", OpSetBootParameters, opts)
}

func (w *work) bootParametersStep() lifecycle.Step {
	node := w.facts.Node
	summary := "keep the image"
	if w.args.Image != nil {
		summary = "boot " + w.args.Image.Path + " " + w.args.Image.Version + " next"
	}
	return lifecycle.Step{
		ID: "boot-parameters", Effect: lifecycle.Idempotent, Summary: summary,
		Done: func(ctx context.Context) (bool, error) {
			return w.args.Image == nil && len(w.args.GlobalData) == 0, nil
		},
		Before: func(ctx context.Context) error {
			e, err := w.site.BSS.Get(ctx, node.XName)
			if err != nil {
				return err
			}
			if len(w.args.GlobalData) > 0 {
				if _, err := w.site.BSS.Get(ctx, bss.Global); err != nil {
					return err
				}
			}
			if w.args.Image == nil {
				return nil
			}
			return bss.SetImage(&e, node.Role, *w.args.Image)
		},
		Do: func(ctx context.Context) error {
			if w.args.Image != nil {
				set := func(e *bss.Entry) error { return bss.SetImage(e, node.Role, *w.args.Image) }
				if err := bss.Update(ctx, w.site.BSS, node.XName, set); err != nil {
					return err
				}
			}
			return w.setGlobal(ctx)
		},
	}
}

func (w *work) setGlobal(ctx context.Context) error {
	if len(w.args.GlobalData) == 0 {
		return nil
	}
	return bss.Update(ctx, w.site.BSS, bss.Global, func(e *bss.Entry) error {
		for _, key := range slices.Sorted(maps.Keys(w.args.GlobalData)) {
			if err := bss.SetMeta(e, key, w.args.GlobalData[key]); err != nil {
				return err
			}
		}
		return nil
	})
}

func (w *work) wantedImage() string { return w.facts.nextImage(w.args.Image) }

// bootImage returns the image on a kernel command line.
func bootImage(params string) string {
	server, _ := bss.ParseParams(params).Get("metal.server")
	return imagePath(server)
}

func imagePath(server string) string {
	_, rest, found := strings.Cut(server, "://")
	if !found {
		return server
	}
	rest, _, _ = strings.Cut(rest, "?")
	if strings.HasPrefix(server, "s3://") {
		return rest
	}
	_, path, _ := strings.Cut(rest, "/")
	return path
}
