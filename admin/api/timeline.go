package api

import (
	"math"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// timeline keeps the samples of the last hour and the last day in memory.
type timeline[T any] struct {
	// every is the interval between samples in the hour series, and count is the capacity of each series. A sample in the day
	// series is the mean of perDay samples from the hour series.
	every time.Duration
	count int
	mean  func([]T) T

	mu        sync.Mutex // guards the fields below
	hour, day ring[T]
	added     int
}

const perDay = 24

func newTimeline[T any](every time.Duration, mean func([]T) T) *timeline[T] {
	return &timeline[T]{every: every, count: int(time.Hour / every), mean: mean}
}

// add appends a sample to the hour series, and every perDay calls appends their mean to the day series.
func (p *timeline[T]) add(one T) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.hour.add(one, p.count)
	if p.added++; p.added%perDay == 0 {
		all := p.hour.all()
		p.day.add(p.mean(all[len(all)-perDay:]), p.count)
	}
}

// of returns the day or hour series, oldest first, and its sampling interval.
func (p *timeline[T]) of(day bool) ([]T, time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if day {
		return p.day.all(), perDay * p.every
	}
	return p.hour.all(), p.every
}

// ring is a circular buffer.
type ring[T any] struct {
	list []T
	next int // index to overwrite once the ring is full
}

func (r *ring[T]) add(one T, capacity int) {
	if len(r.list) < capacity {
		r.list = append(r.list, one)
		return
	}
	r.list[r.next] = one
	r.next = (r.next + 1) % capacity
}

// all returns the values, oldest first.
func (r *ring[T]) all() []T {
	return append(append(make([]T, 0, len(r.list)), r.list[r.next:]...), r.list[:r.next]...)
}

// setMean sets each element of numbers to the mean of the corresponding elements in list, ignoring NaN.
func setMean(numbers []float32, list [][]float32) {
	for i := range numbers {
		sum, known := 0.0, 0
		for _, one := range list {
			if v := float64(one[i]); !math.IsNaN(v) {
				sum, known = sum+v, known+1
			}
		}
		numbers[i] = float32(sum / float64(known)) // NaN if none is known
	}
}

// span selects the samples of the last day or hour that are newer than since, in Unix milliseconds.
type span struct {
	day   bool
	since int64
}

func spanOf(r *http.Request) (want span, err error) {
	query := r.URL.Query()
	switch text := query.Get("range"); text {
	case "", "hour":
	case "day":
		want.day = true
	default:
		return want, badRequest("range is %q, expected hour or day", text)
	}
	if text := query.Get("since"); text != "" {
		if want.since, err = strconv.ParseInt(text, 10, 64); err != nil {
			return want, badRequest("since is %q, expected Unix milliseconds", text)
		}
	}
	return want, nil
}
