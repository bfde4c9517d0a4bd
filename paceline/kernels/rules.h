#pragma once

#include "paceline/kernels/floats.h"
#include "paceline/kernels/momentum.h"

// The update rules, for one weight `w` with the gradient `g` and the index `i` in the rule's state.
// The classes in optim/ explain the formulas, and compute the factors of each update.
namespace paceline::kernels {

// Workers push old - new values of a buffer.
struct BufferStep {
  float share;

  void operator()(float& w, float g, Index) const { w -= share * g; }
};

struct SgdStep {
  float lr;
  float weight_decay;

  void operator()(float& w, float g, Index) const { w -= lr * (g + weight_decay * w); }
};

struct MomentumStep {
  float* velocity;
  float lr;
  float weight_decay;
  Momentum momentum;

  void operator()(float& w, float g, Index i) const {
    const float d = g + weight_decay * w;
    const float v = velocity[i];
    velocity[i] = momentum.kept * v + momentum.entered * d;
    w -= lr * (momentum.carried * v + momentum.displaced * d);
  }
};

struct NesterovStep {
  float* velocity;
  float lr;
  float weight_decay;
  float momentum;

  void operator()(float& w, float g, Index i) const {
    const float d = g + weight_decay * w;
    const float v = momentum * velocity[i] + d;
    velocity[i] = v;
    w -= lr * (d + momentum * v);
  }
};

// It serves both rules: Adam has shrink = 1, and AdamW has l2 = 0.
struct AdamStep {
  float* mean;
  float* mean_square;
  Momentum of_mean;  // Its factors on g include 1 - beta1.
  float beta2;
  float one_minus_beta2;
  float l2;           // l2 * w is added to the gradient.
  float shrink;       // Factor on w before the step.
  float step_size;    // lr / (1 - beta1^t)
  float root_factor;  // 1 / sqrt(1 - beta2^t)
  float eps;

  void operator()(float& w, float gradient, Index i) const {
    const float g = gradient + l2 * w;
    const float old = mean[i];
    const float m = of_mean.carried * old + of_mean.displaced * g;
    const float v = beta2 * mean_square[i] + one_minus_beta2 * (g * g);
    mean[i] = of_mean.kept * old + of_mean.entered * g;
    mean_square[i] = v;
    w = w * shrink - step_size * (m / (sqrt(v) * root_factor + eps));
  }
};

struct AdagradStep {
  float* sum;
  float weight_decay;
  float factor;  // On the gradient.
  float step_size;
  float eps;

  void operator()(float& w, float gradient, Index i) const {
    const float g = factor * (gradient + weight_decay * w);
    const float s = sum[i] + g * g;
    sum[i] = s;
    w -= step_size * (g / (sqrt(s) + eps));
  }
};

struct SparseAdamStep {
  float* mean;
  float* mean_square;
  float factor;  // On the gradient.
  float one_minus_beta1;
  float one_minus_beta2;
  float step_size;
  float eps;

  void operator()(float& w, float gradient, Index i) const {
    const float g = factor * gradient;
    const float m = mean[i] + one_minus_beta1 * (g - mean[i]);
    const float v = mean_square[i] + one_minus_beta2 * (g * g - mean_square[i]);
    mean[i] = m;
    mean_square[i] = v;
    w -= step_size * (m / (sqrt(v) + eps));
  }
};

// One of the steps above. The default leaves the weights alone.
class Rule {
 public:
  Rule() : kind_(Kind::Keep), buffer_{} {}
  Rule(const BufferStep& step) : kind_(Kind::Buffer), buffer_(step) {}
  Rule(const SgdStep& step) : kind_(Kind::Sgd), sgd_(step) {}
  Rule(const MomentumStep& step) : kind_(Kind::Momentum), momentum_(step) {}
  Rule(const NesterovStep& step) : kind_(Kind::Nesterov), nesterov_(step) {}
  Rule(const AdamStep& step) : kind_(Kind::Adam), adam_(step) {}
  Rule(const AdagradStep& step) : kind_(Kind::Adagrad), adagrad_(step) {}
  Rule(const SparseAdamStep& step) : kind_(Kind::SparseAdam), sparse_adam_(step) {}

  bool moves() const { return kind_ != Kind::Keep; }
  bool trains() const { return kind_ > Kind::Buffer; }

  // Calls visit(pointer) for each vector of the state. It may change the pointer.
  template <typename Visit>
  void visit_state(const Visit& visit) {
    if (kind_ == Kind::Momentum) visit(momentum_.velocity);
    if (kind_ == Kind::Nesterov) visit(nesterov_.velocity);
    if (kind_ == Kind::Adagrad) visit(adagrad_.sum);
    if (kind_ != Kind::Adam && kind_ != Kind::SparseAdam) return;
    visit(kind_ == Kind::Adam ? adam_.mean : sparse_adam_.mean);
    visit(kind_ == Kind::Adam ? adam_.mean_square : sparse_adam_.mean_square);
  }

  // Moves `count` weights, whose state begins at index `first`.
  void apply(float* weights, const float* gradient, Index first, Index count) const {
    const auto run = [=](const auto step) {
      for_values(count, [=](Index i) {
        float weight = weights[i];
        step(weight, gradient[i], first + i);
        weights[i] = weight;
      });
    };
    switch (kind_) {
      case Kind::Keep:
        return;
      case Kind::Buffer:
        return run(buffer_);
      case Kind::Sgd:
        return run(sgd_);
      case Kind::Momentum:
        return run(momentum_);
      case Kind::Nesterov:
        return run(nesterov_);
      case Kind::Adam:
        return run(adam_);
      case Kind::Adagrad:
        return run(adagrad_);
      case Kind::SparseAdam:
        return run(sparse_adam_);
    }
  }

 private:
  enum class Kind : Word { Keep, Buffer, Sgd, Momentum, Nesterov, Adam, Adagrad, SparseAdam };

  Kind kind_;
  union {
    BufferStep buffer_;
    SgdStep sgd_;
    MomentumStep momentum_;
    NesterovStep nesterov_;
    AdamStep adam_;
    AdagradStep adagrad_;
    SparseAdamStep sparse_adam_;
  };
};

}  // namespace paceline::kernels
