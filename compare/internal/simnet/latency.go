package simnet

// This file defines the latency distributions.

import (
	"math"
	"math/rand/v2"
	"time"
)

// Latency is a distribution of one-way delays.
type Latency interface {
	draw(rng *rand.Rand, from, to *Endpoint) time.Duration
}

// Fixed is the same delay for every packet.
type Fixed time.Duration

func (f Fixed) draw(*rand.Rand, *Endpoint, *Endpoint) time.Duration { return time.Duration(f) }

// Uniform is a delay that is evenly distributed between Min and Max.
type Uniform struct {
	Min, Max time.Duration
}

func (u Uniform) draw(rng *rand.Rand, _, _ *Endpoint) time.Duration {
	return u.Min + time.Duration(rng.Int64N(int64(u.Max-u.Min)+1))
}

// ExponentialTail is a delay of Base plus an exponentially distributed time, capped at Max.
type ExponentialTail struct {
	Base, Mean, Max time.Duration
}

func (l ExponentialTail) draw(rng *rand.Rand, _, _ *Endpoint) time.Duration {
	return min(l.Base+time.Duration(rng.ExpFloat64()*float64(l.Mean)), l.Max)
}

// Plane places each endpoint at a random point in a square; the point depends only on the address.
// The delay is Base plus a time proportional to the distance, multiplied by a log-normal factor
// whose logarithm has the standard deviation Jitter.
type Plane struct {
	Base, Diagonal time.Duration
	Jitter         float64
}

func (p Plane) draw(rng *rand.Rand, from, to *Endpoint) time.Duration {
	distance := math.Hypot(from.position[0]-to.position[0], from.position[1]-to.position[1]) / math.Sqrt2
	mean := float64(p.Base) + distance*float64(p.Diagonal)
	return time.Duration(mean * math.Exp(p.Jitter*rng.NormFloat64()))
}

// Sites has one delay for the endpoints within a site, and another for those of different sites.
// All endpoints are in site 0 unless [Endpoint.SetSite] moves them.
type Sites struct {
	Within, Between Latency
}

func (s Sites) draw(rng *rand.Rand, from, to *Endpoint) time.Duration {
	if from.site == to.site {
		return s.Within.draw(rng, from, to)
	}
	return s.Between.draw(rng, from, to)
}

// SetSite moves the endpoint to one of the [Sites].
func (e *Endpoint) SetSite(site int) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	e.site = site
}
