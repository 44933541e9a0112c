package e2e

// Enabled keeps the scenarios that ask for gofail from skipping themselves. Signals stand in for its failpoints.
func (f *BinaryFailpoints) Enabled() bool { return true }

// Available keeps the exploratory scenarios from choosing a failpoint of gofail.
func (f *BinaryFailpoints) Available(string) bool { return false }
