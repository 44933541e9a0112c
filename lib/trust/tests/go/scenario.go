// A case begins as a valid chain, to which up to three variations are applied.

package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
)

type scenario struct {
	*rand.Rand
	keys keyPool
	// From the leaf to the root.
	chain []*certificate
	// The leaf is always presented, before these.
	trusted, presented []*certificate
	usage, host        string
	variations         []string
}

// In the order in which they are applied. A variation need not make the chain invalid.
var variations = []struct {
	name   string
	weight int
	apply  func(*scenario)
}{
	{"other paths", 60, varyPaths},
	{"namesakes", 1, addNamesakes},
	{"trusted file", 60, varyTrustedFile},
	{"dates", 60, varyDates},
	{"basic constraints", 60, varyBasicConstraints},
	{"key usage", 30, varyKeyUsage},
	{"extended key usage", 60, varyExtendedKeyUsage},
	{"hosts", 90, varyHosts},
	{"DNS constraints", 80, constrainDNSNames},
	{"address constraints", 50, constrainAddresses},
	{"email constraints", 40, constrainEmails},
	{"URI constraints", 50, constrainURIs},
	{"policies", 110, varyPolicies},
	{"extensions", 40, varyExtensions},
	{"subjects", 30, varySubjects},
	{"versions", 40, varyVersions},
	{"keys", 25, varyKeys},
	{"bytes", 90, damageBytes},
}

func newScenario(seed uint64, keys keyPool) *scenario {
	s := &scenario{Rand: rand.New(rand.NewPCG(seed, seed)), keys: keys, usage: "client"}
	if s.chance(50) {
		s.usage = "server"
		s.host = "a.example.com"
	}
	length := pick(s, 1, 2, 2, 2, 2, 3, 3, 3, 3, 4, 4, 5)
	for position := range length {
		s.chain = append(s.chain, s.newCertificate(fmt.Sprint("c", position), position > 0))
	}
	for position, c := range s.chain {
		c.issuer = s.chain[min(position+1, length-1)]
	}
	s.chain[0].set(altNames, false, sequence(text(tagDNS, "a.example.com")))
	s.trusted = []*certificate{s.chain[length-1]}
	s.presented = slices.Clone(s.chain[1:max(1, length-pick(s, 0, 1, 1))])

	var weighted []int
	for index, variation := range variations {
		weighted = append(weighted, slices.Repeat([]int{index}, variation.weight)...)
	}
	chosen := some(s, 1, pick(s, 1, 2, 3), func() int { return pick(s, weighted...) })
	slices.Sort(chosen)
	for _, index := range chosen {
		variations[index].apply(s)
		s.variations = append(s.variations, variations[index].name)
	}
	return s
}

func (s *scenario) newCertificate(name string, isCA bool) *certificate {
	c := &certificate{
		version:   3,
		serial:    integer(s.IntN(1 << 20)),
		subject:   commonName(tagUTF8String, name),
		notBefore: text(tagUTCTime, "200101000000Z"),
		notAfter:  text(tagUTCTime, "400101000000Z"),
		key:       pick(s, s.keys.common...),
	}
	if isCA {
		c.set(basicConstraints, true, sequence(trueValue))
	}
	return c
}

func (s *scenario) encode() (trusted, presented [][]byte) {
	for _, c := range s.trusted {
		trusted = append(trusted, c.encode())
	}
	for _, c := range slices.Concat(s.chain[:1], s.presented) {
		presented = append(presented, c.encode())
	}
	return trusted, presented
}

func (s *scenario) chance(percent int) bool { return s.IntN(100) < percent }

// anyCertificate may return one that is not in the first chain.
func (s *scenario) anyCertificate() *certificate {
	return pick(s, slices.Concat(s.chain, s.chain[:1], s.trusted, s.presented)...)
}

// anyIssuer returns the leaf only if there is nothing else.
func (s *scenario) anyIssuer() *certificate {
	return pick(s, s.chain[min(1, len(s.chain)-1):]...)
}

func pick[T any](s *scenario, choices ...T) T { return choices[s.IntN(len(choices))] }

func some[T any](s *scenario, least, most int, next func() T) []T {
	var items []T
	for range least + s.IntN(most-least+1) {
		items = append(items, next())
	}
	return items
}
