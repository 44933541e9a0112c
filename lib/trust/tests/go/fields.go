// Variations of a certificate's fields.

package main

import (
	"slices"
	"time"
)

const (
	serverAuth      = "1.3.6.1.5.5.7.3.1"
	clientAuth      = "1.3.6.1.5.5.7.3.2"
	emailProtection = "1.3.6.1.5.5.7.3.4"
	anyPurpose      = "2.5.29.37.0"
	anyPolicy       = "2.5.29.32.0"
)

func varyDates(s *scenario) {
	moment := now.Add(pick(s, -24*time.Hour, -time.Minute, -time.Second, 0, 0, time.Second, time.Minute, 24*time.Hour))
	if s.chance(15) {
		moment = moment.In(time.FixedZone("", pick(s, -12*3600, -60, 5*3600+1800)))
	}
	date := pick(s,
		text(tagUTCTime, moment.Format("060102150405Z0700")),
		text(tagGeneralizedTime, moment.Format("20060102150405Z0700")),
	)
	if s.chance(30) {
		date = pick(s,
			text(tagUTCTime, moment.Format("0601021504Z0700")),
			text(tagUTCTime, pick(s, "491231235959Z", "500101000000Z", "691231235959Z", "280229000000Z", "000229000000Z")),
			text(tagUTCTime, pick(s, "290229000000Z", "301301000000Z", "300101240000Z", "300101000060Z", "300101000000")),
			text(tagUTCTime, "300101000000"+pick(s, "+0000", "-0000", "+2400", "+2500", "+0060", "+01", "z", "Z ")),
			text(tagGeneralizedTime, pick(s, "99991231235959Z", "00000101000000Z", "19000101000000Z", "21000229000000Z")),
			text(tagGeneralizedTime, pick(s, "203001010000Z", "20300101000000.5Z", "99991231235959-2400")),
		)
	}
	c := s.anyCertificate()
	*pick(s, &c.notBefore, &c.notAfter) = date
}

func varyBasicConstraints(s *scenario) {
	c := s.anyCertificate()
	if s.chance(15) {
		c.remove(basicConstraints)
		return
	}
	isCA := pick(s, trueValue, trueValue, trueValue, trueValue, nil, tagged(tagBoolean, []byte{pick[byte](s, 0, 0, 1)}))
	pathLength := pick(s, nil, integer(0), integer(0), integer(1), integer(2), integer(pick(s, -1, 3, 300, 1<<40)))
	c.set(basicConstraints, s.chance(50), sequence(isCA, pathLength))
}

func varyKeyUsage(s *scenario) {
	value := pick(s,
		bits([]byte{byte(s.Uint32())}),
		bits([]byte{1 << s.IntN(8)}),
		tagged(tagBitString, pick(s, []byte{1, 6}, []byte{2, 4}, []byte{7, 0x80}, []byte{3, 4}, []byte{8, 0}, []byte{1})),
		bits(pick(s, nil, []byte{0}, []byte{0, 0x80}, []byte{0, 0x40})),
	)
	s.anyCertificate().set(keyUsage, s.chance(50), value)
}

func varyExtendedKeyUsage(s *scenario) {
	for range 1 + s.IntN(2) {
		purposes := some(s, 0, 3, func() []byte {
			// The last two are for server-gated cryptography, which older versions of Go took for serverAuth.
			other := pick(s, emailProtection, "1.2.3", "1.2.2147483648", "1.3.6.1.4.1.311.10.3.3", "2.16.840.1.113730.4.1")
			return oid(pick(s, serverAuth, serverAuth, clientAuth, clientAuth, anyPurpose, other))
		})
		s.anyCertificate().set(extendedKeyUsage, s.chance(30), sequence(purposes...))
	}
}

func varyPolicies(s *scenario) {
	policy := func(anyPercent int) []byte {
		if s.chance(anyPercent) {
			return oid(anyPolicy)
		}
		return oid(pick(s, "1.2.1", "1.2.1", "1.2.2", "2.25.329800735698586629295641978511506172918"))
	}
	skip := func(tag byte, percent int) []byte {
		if !s.chance(percent) {
			return nil
		}
		return tagged(tag, []byte{pick[byte](s, 0, 0, 0, 0, 1, 1, 2, 3, 0xff)})
	}
	for _, c := range s.chain {
		if s.chance(92) {
			list := some(s, 1, 3, func() []byte { return sequence(policy(30)) })
			if s.chance(99) {
				slices.SortFunc(list, slices.Compare)
				list = slices.CompactFunc(list, slices.Equal)
			}
			c.set(policies, s.chance(30), sequence(list...))
		}
		if s.chance(35) {
			mappings := some(s, 1, 3, func() []byte { return sequence(policy(3), policy(3)) })
			c.set(policyMappings, s.chance(50), sequence(mappings...))
		}
		if s.chance(65) {
			c.set(policyConstraints, s.chance(50), sequence(skip(primitive|0, 80), skip(primitive|1, 40)))
		}
		if value := skip(tagInteger, 25); value != nil {
			c.set(inhibitAnyPolicy, s.chance(50), value)
		}
		// Self-issued certificates do not count towards the constraints.
		if s.chance(12) {
			c.subject = c.issuer.subject
		}
	}
}

func varyExtensions(s *scenario) {
	uri := text(tagURI, "http://example.com/ca")
	directory := tagged(tagDirectory, commonName(tagUTF8String, "c0"))
	added := pick(s,
		extension{id: pick(s, "1.2.3.4", "2.5.29.18", "2.16.840.1.113730.1.1", "1.3.6.1.4.1.11129.2.4.3"), value: null},
		extension{id: subjectKeyID, value: text(tagOctetString, pick(s, "one", "two"))},
		extension{id: authorityKeyID, value: sequence(pick(s, nil, text(primitive|0, "one"), text(primitive|2, "x")))},
		extension{id: infoAccess, value: sequence(sequence(oid("1.3.6.1.5.5.7.48.1"), pick(s, uri, directory)))},
		extension{id: distributionPoints, value: sequence(sequence(
			pick(s, nil, tagged(constructed|0, tagged(constructed|pick[byte](s, 0, 0, 1), pick(s, uri, directory)))),
		))},
		extension{id: altNames, value: sequence(pick(s, nil, directory, uri, text(tagAddress, "12345")))},
		extension{id: nameConstraints, value: sequence(tagged(constructed|pick[byte](s, 0, 1), pick(s, nil, sequence(directory))))},
		extension{id: pick(s, keyUsage, basicConstraints, extendedKeyUsage, policies), value: pick(s, null, sequence())},
	)
	c := s.anyCertificate()
	if s.chance(85) {
		c.remove(added.id)
	}
	added.isCritical = s.chance(40)
	c.extensions = append(slices.Clone(c.extensions), added)
}

func varySubjects(s *scenario) {
	c := s.anyCertificate()
	// UTF8String, NumericString, PrintableString, T61String, IA5String, UniversalString and BMPString.
	tag := pick[byte](s, 12, 18, 19, 20, 22, 28, 30)
	name := commonName(tag, pick(s, "c1", "C1", "c2", "12", "*&", "a_", "\xc3\xa9", "\xff\xff", "\xd8\x00", "odd", ""))
	switch s.IntN(5) {
	case 0:
		c.issuerName = name
	case 1:
		c.subject = pick(s, c.issuer.subject, sequence())
	case 2:
		c.subject = commonName(tagPrintableString, "a.example.com")
		c.remove(altNames)
	default:
		c.subject = name
	}
}

func varyVersions(s *scenario) {
	c := s.anyCertificate()
	c.version = pick(s, 0, 1, 1, 1, 1, 2, 2, 3, 3, 4)
	if c.version < 3 && s.chance(70) {
		c.extensions = nil
	}
	if s.chance(20) {
		c.uniqueIDs = slices.Concat(pick(s, nil, text(primitive|1, "\x00a")), pick(s, nil, text(primitive|2, "\x00b")))
	}
	if s.chance(25) {
		c.serial = text(tagInteger, pick(s, "\x00", "\x80", "\x00\x80", "\x00\x01", "", "a serial of more than twenty bytes"))
	}
}

func varyKeys(s *scenario) {
	c := pick(s, s.chain...)
	switch s.IntN(8) {
	case 0:
		c.signer = pick(s, s.keys.common...)
	case 1:
		c.algorithm = s.IntN(100)
	case 2, 3:
		c.key = pick(s, s.keys.rare...)
	default:
		c.issuer.key = pick(s, s.keys.rare...)
		c.algorithm = s.IntN(100)
	}
}

// damageBytes changes a byte or adds one. If that happens before signing, only the parsers can notice it.
func damageBytes(s *scenario) {
	c := s.anyCertificate()
	// Only the fraction is drawn here, as the lengths of signatures vary.
	place := s.Float64()
	change := pick(s, byte(1)<<s.IntN(8), byte(1+s.IntN(255)))
	isAdded := s.chance(5)
	damage := func(encoded []byte) []byte {
		changed := slices.Clone(encoded)
		if isAdded || len(changed) == 0 {
			return append(changed, change)
		}
		changed[int(place*float64(len(changed)))] ^= change
		return changed
	}
	switch {
	case len(c.extensions) > 0 && s.chance(50):
		c.extensions = slices.Clone(c.extensions)
		value := &c.extensions[len(c.extensions)-1].value
		*value = damage(*value)
	case s.chance(85):
		c.damageBody = damage
	default:
		c.damageWhole = damage
	}
}
