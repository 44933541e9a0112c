// Package combined has the tests of many packages. The script combine writes the table of them.
package combined

import (
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"k8s.io/kubernetes/test/integration/framework"
)

var (
	tests = map[string][]testing.InternalTest{}
	mains = map[string]func(*testing.M){}
)

func add(program, name string, test func(*testing.T)) {
	tests[program] = append(tests[program], testing.InternalTest{Name: name, F: test})
}

func TestMain(m *testing.M) {
	program := strings.TrimSuffix(filepath.Base(os.Args[0]), ".test")
	// Go has no public way to choose the tests at run time.
	*(*[]testing.InternalTest)(reflect.ValueOf(m).Elem().FieldByName("tests").Addr().UnsafePointer()) = tests[program]
	flag.Set("test.skip", excluded(program))
	flag.Parse()
	switch {
	case flag.Lookup("test.list").Value.String() != "":
		m.Run()
	case mains[program] != nil:
		mains[program](m)
	default:
		framework.EtcdMain(m.Run)
	}
}

// excluded is a pattern for the subtests that the suite's list excludes.
func excluded(program string) string {
	var patterns []string
	for _, name := range strings.Fields(os.Getenv("EXCLUDED")) {
		if test, isOurs := strings.CutPrefix(name, program+"/"); isOurs {
			pattern := "^" + strings.ReplaceAll(regexp.QuoteMeta(test), "/", "$/^") + "$"
			patterns = append(patterns, strings.ReplaceAll(pattern, `\*$`, ""))
		}
	}
	return strings.Join(patterns, "|")
}
