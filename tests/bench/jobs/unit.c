/* Input for the compiler: common headers and 32 small functions. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#define ONE(n) \
    int f##n(int *values, int count) { \
        int sum = n; \
        for (int i = 0; i < count; i++) \
            for (int j = 0; j < i; j++) \
                sum += values[j] % (UNIT + 2) ? values[i] * j : printf("%d", sum / n); \
        return sum; \
    }
#define EIGHT(n) ONE(n##1) ONE(n##2) ONE(n##3) ONE(n##4) ONE(n##5) ONE(n##6) ONE(n##7) ONE(n##8)

EIGHT(1) EIGHT(2) EIGHT(3) EIGHT(4)
