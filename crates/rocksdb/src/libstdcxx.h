// Lets a RocksDB that GCC 12 has compiled run with the libstdc++ of GCC 11, which Red Hat 9 has.
//
// GCC 12 added a second version of `condition_variable::wait`, which differs only in that `pthread_cancel` may interrupt
// it. Nothing in the relay cancels threads, so RocksDB asks for the first version, which every libstdc++ keeps.
#include <cstdint>

#if defined(__GLIBC__) && _GLIBCXX_RELEASE >= 12
__asm__(".symver _ZNSt18condition_variable4waitERSt11unique_lockISt5mutexE,"
        "_ZNSt18condition_variable4waitERSt11unique_lockISt5mutexE@GLIBCXX_3.4.11");
#endif
