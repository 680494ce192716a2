/* CUDA's runtime on the CPU, as far as a module calls it (CUDA Runtime API, "Memory Management" and
   "Execution Control"). It checks each copy's direction, and runs threads backwards. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#define __global__
#define min(a, b) ((a) < (b) ? (a) : (b))
#define max(a, b) ((a) > (b) ? (a) : (b))
enum cudaError_t { cudaSuccess, cudaErrorInvalidValue };
enum cudaMemcpyKind { cudaMemcpyHostToDevice = 1, cudaMemcpyDeviceToHost };
struct cudaDeviceProp { char name[256]; };
struct dim3 { unsigned x; dim3(unsigned size = 1) : x(size) {} };
static dim3 blockIdx, threadIdx;
alignas(256) static char device_ram[1 << 20], *taken = device_ram;

static const char *cudaGetErrorString(cudaError_t) { return "invalid argument"; }
static cudaError_t cudaGetDevice(int *device) { return *device = 0, cudaSuccess; }
static cudaError_t cudaGetDeviceProperties(cudaDeviceProp *found, int) {
  return strcpy(found->name, "Mock"), cudaSuccess;
}
static cudaError_t cudaMalloc(void **place, size_t size) {
  return *place = memset(taken, 0xA5, size), taken += size, cudaSuccess;
}
static cudaError_t cudaMemcpy(void *to, const void *from, size_t size, cudaMemcpyKind kind) {
  const char *there = (const char *)(kind == cudaMemcpyHostToDevice ? to : from);
  if (there < device_ram || there + size > taken) return cudaErrorInvalidValue;
  return memcpy(to, from, size), cudaSuccess;
}
static cudaError_t cudaLaunchKernel(const void *kernel, dim3 grid, dim3 block, void **arguments,
                                    size_t, void *) {
  for (blockIdx = grid; blockIdx.x--;)
    for (threadIdx = block; threadIdx.x--;)
      ((void (*)(int *, int *))kernel)(*(int **)arguments[0], *(int **)arguments[1]);
  return cudaSuccess;
}
