package framework

import "go.uber.org/goleak"

// goleakFindRetry finds nothing, because no server runs in this process.
func goleakFindRetry(...goleak.Option) error { return nil }
