package fakehttp

// TokenPath is the path of the token endpoint.
const TokenPath = tokenPath

// WithBeforeStore returns cfg with a function that runs between the read and the write of a PATCH.
func WithBeforeStore(cfg Config, f func()) Config {
	cfg.beforeStore = f
	return cfg
}
