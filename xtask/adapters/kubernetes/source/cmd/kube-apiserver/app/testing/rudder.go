package testing

import (
	"os"
	"path/filepath"
)

// pkgPath is where the generated serving certificates are cached, which must not be the source tree.
func pkgPath(Logger) (string, error) {
	return os.TempDir(), os.MkdirAll(filepath.Join(os.TempDir(), "testdata"), 0o700)
}
