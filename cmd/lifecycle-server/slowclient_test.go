package main

import (
	"io"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/ncnkit/lifecycle/internal/test/pipehttp"
)

func TestScraperThatStopsReadingIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		handler := withMetricsEndpoint(http.NotFoundHandler(), prometheus.NewGauge(prometheus.GaugeOpts{Name: "up"}))
		conn, stop := pipehttp.Get(handler, "/metrics")
		defer stop()

		time.Sleep(time.Hour)

		_, err := conn.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
	})
}
