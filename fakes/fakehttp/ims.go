package fakehttp

import "net/http"

// routeIMS serves the records of images (docs-csm 1.6, api/ims.md, get_v3_image).
func (s *server) routeIMS(mux *http.ServeMux) {
	mux.HandleFunc("GET /v3/images/{id}", func(w http.ResponseWriter, r *http.Request) {
		id := r.PathValue("id")
		name, err := s.Cluster.CSM().IMS.ImageName(r.Context(), id)
		if err != nil {
			writeInjectedFault(w, err)
			return
		}

		link := map[string]any{"type": "s3", "path": "s3://boot-images/" + id + "/manifest.json"}
		writeCFSResponse(w, http.StatusOK, map[string]any{"id": id, "name": name, "link": link})
	})
}
