package external

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	utilfeature "k8s.io/apiserver/pkg/util/feature"
	"k8s.io/component-base/compatibility"
	"k8s.io/component-base/featuregate"
	"k8s.io/kubernetes/cmd/kube-apiserver/app/options"
)

// flags has the values of each flag. One with several values is repeated.
type flags map[string][]string

func (f flags) set(name string, value any) { f[name] = []string{fmt.Sprint(value)} }

func (f flags) commandLine() (line []string) {
	for _, name := range slices.Sorted(maps.Keys(f)) {
		for _, value := range f[name] {
			line = append(line, "--"+name+"="+value)
		}
	}
	return line
}

// changedFlags has the options that differ from upstream's defaults, so the server's own defaults are tested too.
func changedFlags(wanted *options.ServerRunOptions) flags {
	defaults := options.NewServerRunOptions()
	defaults.GenericServerRunOptions.ComponentGlobalsRegistry = compatibility.NewComponentGlobalsRegistry()
	changed := allFlags(wanted)
	for name, values := range allFlags(defaults) {
		if slices.Equal(changed[name], values) {
			delete(changed, name)
		}
	}
	// Rudder emulates no older release and has no peer proxy. The test's helpers set these flags by themselves.
	for _, name := range []string{"emulated-version", "min-compatibility-version", "emulation-forward-compatible",
		"runtime-config-emulation-forward-compatible", "peer-ca-file"} {
		delete(changed, name)
	}
	changed["feature-gates"] = featureGates()
	return changed
}

func allFlags(o *options.ServerRunOptions) flags {
	all := flags{}
	for _, section := range o.Flags().FlagSets {
		section.VisitAll(func(flag *pflag.Flag) { all[flag.Name] = values(flag.Value) })
	}
	return all
}

// values undoes the brackets with which lists are printed.
func values(value pflag.Value) []string {
	list, isList := value.(pflag.SliceValue)
	switch {
	case value.Type() == "stringArray":
		return list.GetSlice()
	case isList:
		return []string{strings.Join(list.GetSlice(), ",")}
	case value.Type() == "namedCertKey":
		return strings.FieldsFunc(strings.Trim(value.String(), "[]"), func(r rune) bool { return r == ';' })
	case value.Type() == "stringToString":
		return []string{strings.Trim(value.String(), "[]")}
	}
	return []string{value.String()}
}

// lockedGates is filled before a test can unlock a gate by emulating an older release.
var lockedGates = func() map[string]bool {
	locked := map[string]bool{}
	for name, gate := range utilfeature.DefaultMutableFeatureGate.GetAll() {
		locked[string(name)] = gate.LockToDefault
	}
	return locked
}()

// featureGates has the gates that the test has set in its own process.
func featureGates() (settings []string) {
	gates := utilfeature.DefaultMutableFeatureGate
	for name, gate := range gates.GetAll() {
		// Upstream's helpers spell out what AllAlpha and AllBeta turn on, and Rudder refuses some of these gates by name.
		isImplied := gates.Enabled(name) &&
			(gate.PreRelease == featuregate.Alpha && gates.Enabled("AllAlpha") && name != "AllAlpha" ||
				gate.PreRelease == featuregate.Beta && gates.Enabled("AllBeta") && name != "AllBeta")
		if gates.ExplicitlySet(name) && !isImplied && !lockedGates[string(name)] {
			settings = append(settings, fmt.Sprint(name, "=", gates.Enabled(name)))
		}
	}
	if len(settings) == 0 {
		return nil
	}
	slices.Sort(settings)
	return []string{strings.Join(settings, ",")}
}
