// Package httpx is the HTTP client that this module's adapters share. It sends one JSON request to
// one service, with a token, a timeout and a size limit for the response, and returns errors of the
// right [lifecycle.Kind].
//
//	c := httpx.New(httpx.Config{Service: "BSS", URL: "https://gw/apis/bss", HTTP: client, Tokens: tokens})
//	var list []Entry
//	_, err := c.Do(ctx, httpx.Request{Method: "GET", Path: "/boot/v1/bootparameters", Query: q}, &list)
//
// Rules for all adapters:
//
//   - Only safe requests are retried: reads, requests marked Repeatable, requests of which nothing
//     was sent, and requests that were rejected with 429. A write whose response is lost is
//     [lifecycle.Unknown], and the caller checks its effect.
//   - After a 401, the request is sent once more with a fresh token.
//   - Redirects are followed for reads only, and never to another host or from https to http.
//   - A response that is not JSON is an error, because gateways return 200 for unknown paths.
//   - No error contains a query, user information, a token, or the body of a successful response.
//
// See [Client.Do] for the error kinds, and [StatusError] for the service's message.
package httpx
