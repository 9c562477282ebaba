package kube

// LimiterWithSlots returns a limiter whose slots a test can occupy and count.
func LimiterWithSlots(slots chan struct{}) EvictionLimiter { return EvictionLimiter{slots} }
