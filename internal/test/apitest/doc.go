// Package apitest compares the library's public API with its listing, api.txt in the root of the
// repository. "make api" rewrites the listing, and prints the number of entries of each package.
package apitest
