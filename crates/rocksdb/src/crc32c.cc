// RocksDB's CRC-32C for x86-64, which it computes over every byte of its log and its blob files.
//
// RocksDB chooses between its two implementations when it is compiled, so a binary would either be slow or die on a
// processor without SSE 4.2, such as QEMU's default one. This file compiles both, and chooses at run time.

// The headers come first, so that their inline functions, which other units share, get none of the newer instructions.
#include <nmmintrin.h>
#include <wmmintrin.h>

#include <array>
#include <utility>

#include "port/lang.h"
#include "util/coding.h"
#include "util/crc32c.h"
#include "util/math.h"

#define crc32c crc32c_software
#include "util/crc32c.cc"
#undef crc32c

#pragma GCC push_options
#pragma GCC target("sse4.2,pclmul")
// In C++, the pragma does not define the macros that RocksDB looks for.
#define __SSE4_2__ 1
#define __PCLMUL__ 1
#define crc32c crc32c_hardware
#include "util/crc32c.cc"
#undef crc32c
#pragma GCC pop_options

namespace rocksdb::crc32c {

static bool HasHardware() { return __builtin_cpu_supports("sse4.2") && __builtin_cpu_supports("pclmul"); }

std::string IsFastCrc32Supported() {
  return HasHardware() ? crc32c_hardware::IsFastCrc32Supported() : crc32c_software::IsFastCrc32Supported();
}

uint32_t Extend(uint32_t crc, const char* data, size_t size) {
  return HasHardware() ? crc32c_hardware::Extend(crc, data, size) : crc32c_software::Extend(crc, data, size);
}

uint32_t Crc32cCombine(uint32_t first, uint32_t second, size_t second_size) {
  return crc32c_software::Crc32cCombine(first, second, second_size);
}

}  // namespace rocksdb::crc32c
