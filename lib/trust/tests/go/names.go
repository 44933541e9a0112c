// Variations of host names, alternative names and name constraints. Few labels make them meet often.

package main

import (
	"net"
	"net/netip"
	"slices"
	"strings"
)

func (s *scenario) domain() string {
	labels := some(s, 0, 2, func() string { return pick(s, "a", "a", "a", "b", "A", "a-a", "ba", "_x") })
	return strings.Join(append(labels, pick(s, "example.com", "example.com", "example.com", "Example.COM", "com", "test")), ".")
}

// distort returns a name that is close to the given one.
func (s *scenario) distort(name string) string {
	_, parent, _ := strings.Cut(name, ".")
	switch s.IntN(10) {
	case 0, 1, 2:
		return "*." + parent
	case 3:
		return strings.ToUpper(name)
	case 4:
		return name + "."
	case 5:
		return parent
	case 6:
		return pick(s, "*.", "*.*.", "a.", ".", "*", "-", "a..", " ", "x") + name
	case 7:
		return pick(s, "a*.", "*a.", "a.*.", "-a.", "a b.", "\x00.", "\xc3\xa9.") + parent
	case 8:
		return pick(s, "", ".", "*", "*.", "10.0.0.1", "*.0.0.1", "localhost")
	}
	return s.domain()
}

func (s *scenario) maybeDistort(name string, percent int) string {
	if s.chance(percent) {
		return s.distort(name)
	}
	return name
}

func (s *scenario) address() netip.Addr {
	return netip.MustParseAddr(pick(s,
		"10.0.0.1", "10.0.0.1", "10.0.1.1", "10.128.0.0", "11.0.0.0", "::ffff:10.0.0.1", "fd00::1", "fd00:1::1", "::1",
	))
}

func varyHosts(s *scenario) {
	s.usage = "server"
	name := s.domain()
	address := s.address()
	names := some(s, 1, 3, func() []byte {
		return pick(s,
			text(tagDNS, s.maybeDistort(name, 60)),
			text(tagDNS, s.maybeDistort(name, 60)),
			tagged(tagAddress, pick(s, address, address, s.address()).AsSlice()),
			text(pick[byte](s, tagDNS, tagDNS, tagURI, tagEmail), pick(s, address.String(), name)),
		)
	})
	s.chain[0].set(altNames, s.chance(20), sequence(names...))
	s.host = s.maybeDistort(name, 35)
	if s.chance(25) {
		written := address.String()
		s.host = pick(s, written, written, written, "["+written+"]", address.StringExpanded(), written+".", "0"+written)
	}
	// Go takes an empty host to mean that none is to be checked.
	if s.host == "" {
		s.host = name
	}
}

// constrain gives names of one type to the leaf and to some CAs, and constraints on them to one or two CAs.
func (s *scenario) constrain(tag byte, name, subtree func() string) {
	for position, c := range s.chain {
		if position == 0 || s.chance(12) {
			names := some(s, 1, 2, func() []byte { return text(tag, name()) })
			if position == 0 && s.usage == "server" {
				names = append(names, text(tagDNS, s.host))
			}
			c.set(altNames, false, sequence(names...))
		}
	}
	subtrees := func(tagOfList byte, most int) []byte {
		return tagged(tagOfList, some(s, 1, most, func() []byte { return sequence(text(tag, subtree())) })...)
	}
	for range pick(s, 1, 1, 1, 2) {
		permitted := subtrees(constructed|0, 5)
		excluded := subtrees(constructed|1, 2)
		value := sequence(pick(s, permitted, excluded, slices.Concat(permitted, excluded)))
		s.anyIssuer().set(nameConstraints, s.chance(70), value)
	}
}

func (s *scenario) subtree() string {
	return s.maybeDistort(pick(s, "", "", ".")+s.domain(), 6)
}

func constrainDNSNames(s *scenario) {
	s.constrain(tagDNS, func() string { return s.maybeDistort(s.domain(), 40) }, s.subtree)
}

func constrainAddresses(s *scenario) {
	s.constrain(tagAddress, func() string { return string(s.address().AsSlice()) }, func() string {
		address := s.address()
		length := min(address.BitLen(), pick(s, 0, 8, 9, 16, 24, 32, 104, 128))
		mask := net.CIDRMask(length, address.BitLen())
		if s.chance(80) {
			address = netip.PrefixFrom(address, length).Masked().Addr()
		}
		if s.chance(2) {
			mask = pick(s, mask[1:], append(mask[1:], 1))
		}
		return string(address.AsSlice()) + string(mask)
	})
}

func constrainEmails(s *scenario) {
	email := func(oddPercent int) string {
		local := pick(s, "ann@", "ann@", "Ann@", `"ann"@`, `a\nn@`)
		if s.chance(oddPercent) {
			local = pick(s, "", "@", "a.b@", ".a@", "a..b@", "a b@", `"a b"@`, `"a\"b"@`, `""@`, `"a@`, "\"\t\"@", "a@b@", `a\@`)
		}
		return local + s.maybeDistort(pick(s, "example.com", s.domain()), oddPercent)
	}
	s.constrain(tagEmail, func() string { return email(20) }, func() string { return pick(s, email(3), s.subtree()) })
}

func constrainURIs(s *scenario) {
	// Each part of a URI is usually plain.
	part := func(plain string, others ...string) string {
		if s.chance(88) {
			return plain
		}
		return pick(s, others...)
	}
	uri := func() string {
		return part(pick(s, "spiffe://", "https://"), "HTTP://", "//", "///", "", "urn:", "a:/", ":", "1a://", "a:///") +
			part("", "u@", "u:p@", "u%4@", "u@v@", "u[@", "u%41@") +
			part(s.maybeDistort(s.domain(), 10), "10.0.0.1", "[::1]", "[::1%25e]", "[::1%25]", "[a]", "[10.0.0.1]", "a[", "a]", "%41", "a%25b", "") +
			part("", ":80", ":80", ":", ":x", ":1:2", ":1,b:2") +
			part("/p", "", "/%zz", "/%41", "/a b", "/\x01", "?%zz", "#%zz", "#\x01", "/a:b")
	}
	s.constrain(tagURI, uri, s.subtree)
}
