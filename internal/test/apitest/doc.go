// Package apitest compares the library's public API with its listing, docs/reference/api.txt.
// "make api" rewrites the listing, and prints the number of entries of each package.
//
// It also checks that the names in testdata/documented.txt stay in the API.
package apitest
