package rest

import (
	"embed"
	"io/fs"
	"net/http"
	"path"
)

//go:embed page
var pageFiles embed.FS

// pagePolicy is the page's Content Security Policy. The page may load only its own files and
// connect only to its own server, and can never interpret text as HTML.
const pagePolicy = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// addPageRoutes serves the page at the root, and its style sheet and modules next to it.
func addPageRoutes(mux *http.ServeMux) {
	mux.HandleFunc("GET /{$}", newEmbeddedFileHandler("index.html", "text/html"))
	mux.HandleFunc("GET /page.css", newEmbeddedFileHandler("page.css", "text/css"))

	modules, _ := fs.Glob(pageFiles, "page/*.js") // only a malformed pattern is an error
	for _, module := range modules {
		name := path.Base(module)
		mux.HandleFunc("GET /"+name, newEmbeddedFileHandler(name, "text/javascript"))
	}
}

func newEmbeddedFileHandler(name, mediaType string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", mediaType+"; charset=utf-8")
		w.Header().Set("Content-Security-Policy", pagePolicy)
		http.ServeFileFS(w, r, pageFiles, "page/"+name)
	}
}
